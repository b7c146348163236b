//! The access file: its identities, their access tokens and their permissions, and the revoked keys.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use toml::Spanned;
use trine_primitives::ledger::{self, Payer, Table, Terms};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::needs::{Action, Need};
use trine_protocol::saved;
use trine_protocol::tls::DOMAIN;
use trine_settings::read_saved;
use trine_tls::Lists;

use super::account::Limits;
use super::{Digest, Keys, Permission, role, token};

/// The identity of unauthenticated clients.
pub const ANYONE: &str = "anyone";
/// Most bytes of an access file: room for thousands of identities.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Permissions that a refusal shows.
const SHOWN_MAX: usize = 8;

/// How a node treats a request that the permissions do not cover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The node refuses the request.
    #[default]
    Enforce,
    /// The node executes the request, and records that it would have refused it.
    Observe,
}

/// The file as TOML has it, before its values are checked.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    mode: Mode,
    revoked: Vec<Spanned<String>>,
    shares: WrittenQuotas,
    identity: BTreeMap<String, WrittenIdentity>,
}

/// Quotas by the name of their table.
type WrittenQuotas = BTreeMap<String, Spanned<u64>>;

/// The offset of a mistake in the file, and what is wrong there. It never repeats a word that may be a token.
type Mistake = (usize, String);

fn quotas_of(written: &WrittenQuotas) -> Result<BTreeMap<u8, u64>, Mistake> {
    let quota = |(name, quota): (&String, &Spanned<u64>)| {
        let table = Table::with_quotas().find(|table| table.name() == name).ok_or_else(|| {
            let names: Vec<&str> = Table::with_quotas().map(Table::name).collect();
            (quota.span().start, format!("expected the quota of one of {}", names.join(", ")))
        })?;
        Ok((table as u8, *quota.get_ref()))
    };
    written.iter().map(quota).collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenIdentity {
    #[serde(default)]
    tokens: Vec<Spanned<String>>,
    #[serde(default)]
    certificates: Vec<Spanned<String>>,
    #[serde(default)]
    may: Vec<Spanned<String>>,
    #[serde(default)]
    roles: Vec<Spanned<String>>,
    connections_max: Option<Spanned<usize>>,
    requests_max: Option<Spanned<usize>>,
    bytes_max: Option<Spanned<usize>>,
    #[serde(default)]
    shares: WrittenQuotas,
    fence_ttl_ms: Option<Spanned<u64>>,
}

impl WrittenIdentity {
    /// The permissions of `may`, and then those of the roles.
    fn permissions(&self) -> Result<Vec<Permission>, Mistake> {
        let mistake = |line: &Spanned<String>, why: String| match token::stands_in(line.get_ref()) {
            true => {
                (line.span().start, "a token stands among the permissions: its digest belongs in `tokens`".to_owned())
            }
            false => (line.span().start, why),
        };
        let mut permissions = Vec::new();
        for line in &self.may {
            permissions.push(line.get_ref().parse().map_err(|why| mistake(line, why))?);
        }
        for line in &self.roles {
            permissions.extend(role::permissions(line.get_ref()).map_err(|why| mistake(line, why))?);
        }
        Ok(permissions)
    }
}

impl Written {
    /// The file's lists of certificates.
    fn lists(&self) -> Result<Lists, Mistake> {
        let mut lists = Lists::default();
        for key in &self.revoked {
            let expected = "expected the digest of a key, as `trine cert show` prints it";
            let digest: Digest = key.get_ref().parse().map_err(|_| (key.span().start, expected.to_owned()))?;
            let digest = digest.to_string();
            let mut tokens = self.identity.values().flat_map(|identity| &identity.tokens);
            if tokens.any(|token| token.get_ref().eq_ignore_ascii_case(&digest)) {
                return Err((key.span().start, "this is a token: take it out of `tokens` to revoke it".to_owned()));
            }
            lists.revoked.insert(digest);
        }
        for (client, identity) in &self.identity {
            if client.bytes().any(|byte| byte.is_ascii_uppercase()) {
                lists.capitalised.insert(client.clone());
            }
            for written in &identity.certificates {
                let wrong = |why: String| Err((written.span().start, why));
                let name = written.get_ref().to_ascii_lowercase();
                let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
                if name.is_empty() || !name.bytes().all(fits) || name.ends_with(&format!(".{DOMAIN}")) {
                    return wrong(format!("expected an exact DNS name outside {DOMAIN}, such as billing.example"));
                }
                if client == ANYONE {
                    return wrong(format!("'{ANYONE}' are those who have no certificate"));
                }
                if let Some(owner) = lists.clients.insert(name, client.clone()) {
                    return wrong(format!("'{owner}' has this name already"));
                }
            }
        }
        Ok(lists)
    }
}

/// A valid access file. By default an empty one.
#[derive(Clone, Debug)]
pub struct Rules {
    pub mode: Mode,
    pub identities: BTreeMap<String, Identity>,
    /// The lists of certificates.
    pub lists: Lists,
    /// The digest of the whole file.
    pub digest: Digest,
    /// The access keys, which come from a file of their own.
    pub(super) keys: Arc<Keys>,
}

/// One identity of the file.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    pub(crate) tokens: Vec<Digest>,
    pub may: Vec<Permission>,
    pub limits: Limits,
    pub payer: Payer,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            mode: Mode::default(),
            identities: BTreeMap::new(),
            lists: Lists::default(),
            digest: Digest::of(b""),
            keys: Arc::default(),
        }
    }
}

impl Rules {
    /// Reads a file.
    ///
    /// # Errors
    /// One line with the file's name, and the number of the wrong line.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::parse(&read_text(path)?).map_err(|why| in_file(path, why))
    }

    /// Reads a file again. Returns None if the file is unchanged.
    ///
    /// # Errors
    /// As [`Rules::read`].
    pub(super) fn read_changed(&self, path: &Path) -> Result<Option<Self>, String> {
        let text = read_text(path)?;
        if Digest::of(text.as_bytes()) == self.digest {
            return Ok(None);
        }
        let rules = Self::parse(&text).map_err(|why| in_file(path, why))?;
        Ok(Some(Self { keys: Arc::clone(&self.keys), ..rules }))
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// The first mistake, with its line. A token in clear text is not repeated.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::of_text(text).map_err(|why| token::without_tokens(&why))
    }

    fn of_text(text: &str) -> Result<Self, String> {
        let at_line = |(at, why): Mistake| {
            let line = 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count();
            format!("line {line}: {why}")
        };
        let written: Written = toml::from_str(text)
            .map_err(|error| at_line((error.span().map_or(0, |span| span.start), without_values(error.message()))))?;
        let lists = written.lists().map_err(at_line)?;
        let usual_quotas = quotas_of(&written.shares).map_err(at_line)?;
        let mut identities = BTreeMap::new();
        let mut owners: Vec<(Digest, String)> = Vec::new();
        for (name, identity) in written.identity {
            check_name(&name)?;
            let mut known = Identity { may: identity.permissions().map_err(at_line)?, ..Identity::default() };
            for token in identity.tokens {
                let wrong = |why: String| at_line((token.span().start, why));
                let digest: Digest = token.get_ref().parse().map_err(wrong)?;
                if name == ANYONE {
                    return Err(wrong(format!("'{ANYONE}' are those who have no token")));
                }
                if let Some((_, owner)) = owners.iter().find(|(owned, _)| owned.is(&digest)) {
                    return Err(wrong(format!("'{owner}' has this token already")));
                }
                owners.push((digest.clone(), name.clone()));
                known.tokens.push(digest);
            }
            let limit = |given: Option<Spanned<usize>>, default| match given {
                Some(zero) if *zero.get_ref() == 0 => {
                    Err(at_line((zero.span().start, format!("0 keeps '{name}' out: expected 1 or more"))))
                }
                given => Ok(given.map_or(default, Spanned::into_inner)),
            };
            known.limits.connections_max = limit(identity.connections_max, known.limits.connections_max)?;
            known.limits.requests_max = limit(identity.requests_max, known.limits.requests_max)?;
            known.limits.bytes_max = limit(identity.bytes_max, known.limits.bytes_max)?;
            let administers = written.mode == Mode::Observe || administers(&known.may);
            let mut shares = if administers { BTreeMap::new() } else { usual_quotas.clone() };
            shares.extend(quotas_of(&identity.shares).map_err(at_line)?);
            // A file that only observes refuses nothing.
            let shares = shares.into_iter().filter(|_| written.mode == Mode::Enforce).collect();
            let fence_ttl_ms = fence_ttl_of(identity.fence_ttl_ms).map_err(at_line)?;
            known.payer = Terms { identity: ledger::Identity::named(&name), administers, shares, fence_ttl_ms }.into();
            identities.insert(name, known);
        }
        Ok(Self { mode: written.mode, identities, lists, digest: Digest::of(text.as_bytes()), keys: Arc::default() })
    }

    /// The entries that are valid, but most likely not what their author means.
    pub fn doubts(&self) -> Vec<String> {
        let blank = ["", "\n", "\r\n"].map(|token| Digest::of(token.as_bytes()));
        let mut doubts = Vec::new();
        for (name, identity) in &self.identities {
            if identity.tokens.iter().any(|token| blank.iter().any(|blank| blank.is(token))) {
                doubts.push(format!("'{name}' has the digest of an empty token, which lets nobody in"));
            }
            let lists = identity.may.iter().filter(|permission| permission.looks_like_a_list());
            doubts.extend(
                lists.map(|permission| format!("{permission} of '{name}' is one name: several need a permission each")),
            );
        }
        doubts
    }

    /// The identity that has this token.
    pub(super) fn owner(&self, token: &Digest) -> Option<&str> {
        let mut owner = None;
        for (name, identity) in &self.identities {
            // Compares with every token, so that the timing reveals nothing.
            if identity.tokens.iter().fold(false, |found, own| found | own.is(token)) {
                owner = Some(name.as_str());
            }
        }
        owner
    }

    /// Whether the token is this identity's.
    pub(super) fn has(&self, identity: &str, token: &Digest) -> bool {
        self.identities.get(identity).is_some_and(|identity| identity.tokens.iter().any(|own| own.is(token)))
    }

    /// The limits of an identity on one node.
    pub(super) fn limits(&self, identity: &str) -> Limits {
        let limits = self.identities.get(identity).map(|known| known.limits).unwrap_or_default();
        match self.mode {
            Mode::Enforce => limits,
            // Too many connections or requests are only recorded. A memory limit would refuse, so it is lifted.
            Mode::Observe => Limits { bytes_max: usize::MAX, ..limits },
        }
    }

    /// The terms on which an identity uses the groups; the defaults if the file does not have it.
    pub(super) fn payer(&self, identity: &str) -> Payer {
        self.identities.get(identity).map(|known| known.payer.clone()).unwrap_or_else(|| {
            let administers = self.mode == Mode::Observe;
            Terms { identity: ledger::Identity::named(identity), administers, ..Terms::default() }.into()
        })
    }

    /// The permissions of an identity; none if the file does not have it.
    pub fn permissions(&self, identity: &str) -> &[Permission] {
        self.identities.get(identity).map_or(&[], |known| &known.may)
    }
}

fn fence_ttl_of(written: Option<Spanned<u64>>) -> Result<u64, Mistake> {
    match written {
        Some(ttl) if *ttl.get_ref() > TTL_MS_MAX => Err((ttl.span().start, format!("expected at most {TTL_MS_MAX}"))),
        written => Ok(written.map_or(0, Spanned::into_inner)),
    }
}

/// Whether these permissions make an administrator: any one about the cluster does.
pub(super) fn administers(permissions: &[Permission]) -> bool {
    let mut actions = Action::ALL.iter().filter(|action| action.service() == "cluster");
    actions.any(|action| missing(permissions, &[Need::Somewhere(*action)]).is_none())
}

/// The text of a file, as any editor saves it.
pub(super) fn contents(path: &Path) -> Result<String, String> {
    let bytes = read_saved(path, FILE_BYTES_MAX, &format!("an access file has at most {FILE_BYTES_MAX} bytes"))?;
    String::from_utf8(bytes).map_err(|_| "the file is no text in UTF-8".to_owned())
}

fn read_text(path: &Path) -> Result<String, String> {
    let wrong = |why: String| in_file(path, why);
    let text = contents(path).map_err(wrong)?;
    if saved::visible(&text).is_empty() {
        // An empty file would revoke all permissions. Most likely it was truncated, or is a pipe that was read before.
        return Err(wrong("the file is empty".to_owned()));
    }
    Ok(text)
}

/// Puts the file's name before an error.
fn in_file(path: &Path, why: String) -> String {
    format!("{}: {why}", path.display())
}

/// The first need that the permissions do not cover.
pub fn missing<'a>(permissions: &[Permission], needs: &[Need<'a>]) -> Option<Need<'a>> {
    needs.iter().copied().find(|need| !permissions.iter().any(|permission| permission.covers(need)))
}

/// The message for a refused need. It shows the identity's own permissions, and reveals no existing names.
pub fn refusal(identity: &str, permissions: &[Permission], need: &Need<'_>) -> String {
    let mut shown: Vec<String> = permissions.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    if permissions.len() > SHOWN_MAX {
        shown.push(format!("{} more", permissions.len() - SHOWN_MAX));
    }
    let has =
        if shown.is_empty() { "it has no permissions".to_owned() } else { format!("it may {}", shown.join("; ")) };
    format!("'{identity}' may not {need}; {has}")
}

/// An identity's name must also be valid in a certificate and in `Basic NAME:TOKEN`.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() || name.len() > 128 || !name.bytes().all(fits) {
        return Err(format!("'{name}' is no name of an identity: expected 1 to 128 letters, digits, '.', '_' and '-'"));
    }
    Ok(())
}

/// The parser's message without the value that it found, which may be a token.
fn without_values(message: &str) -> String {
    let first = message.lines().next().unwrap_or_default();
    match first.split_once(", expected ") {
        Some((what, "usize" | "u64")) if what.starts_with("invalid") => {
            "expected a whole number without a sign, a unit or quotes".to_owned()
        }
        Some((what, expected)) if what.starts_with("invalid") => format!("expected {expected}"),
        Some((what @ ("unknown field `mode`" | "unknown field `revoked`"), _)) => {
            format!("{what} in a table: it belongs at the top of the file, before the first identity")
        }
        Some((what, expected)) => match what.split_once(" `") {
            Some((unknown, word)) if !is_a_word(word.trim_end_matches('`')) => {
                format!("{unknown}, expected {expected}")
            }
            _ => first.to_owned(),
        },
        None => first.to_owned(),
    }
}

/// Whether the text is more likely a misspelt word than a secret.
fn is_a_word(text: &str) -> bool {
    text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
}

/// An error of the file at `path` for everybody's eyes: without the path, and without the names that it quotes.
pub(super) fn without_names(error: &str, path: &Path) -> String {
    let error = error.strip_prefix(&in_file(path, String::new())).unwrap_or(error);
    match (error.split_once('\''), error.rsplit_once('\'')) {
        (Some((before, _)), Some((_, after))) => format!("{before}'...'{after}"),
        _ => error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn a_file_has_identities_with_tokens_and_permissions() {
        let text = format!(
            "mode = \"observe\"\n[identity.billing]\ntokens = [\"{TOKEN}\"]\nmay = [\"queue:send,take invoices*\"]\n\
             [identity.anyone]\nmay = []\n"
        );
        let rules = Rules::parse(&text).unwrap();
        assert_eq!((rules.mode, rules.identities.len()), (Mode::Observe, 2));
        assert_eq!(rules.owner(&Digest::of(b"abc")), Some("billing"));
        assert_eq!(rules.owner(&Digest::of(b"abd")), None);
        let permissions = rules.permissions("billing");
        assert_eq!(missing(permissions, &[Need::On(trine_protocol::needs::Action::QueueTake, "invoices/7")]), None);
        let need = Need::On(trine_protocol::needs::Action::QueueTake, "orders");
        assert_eq!(missing(permissions, &[need]), Some(need));
        let sentence = refusal("billing", permissions, &need);
        assert_eq!(sentence, "'billing' may not queue:take 'orders'; it may queue:send,take 'invoices*'");
        assert_eq!(Rules::parse("").unwrap().mode, Mode::Enforce);
    }

    #[test]
    fn a_list_of_names_and_an_empty_token_are_doubted() {
        let doubts = |line: &str| Rules::parse(&format!("[identity.a]\n{line}\n")).unwrap().doubts();
        assert!(doubts(&format!("tokens = [\"{TOKEN}\"]\nmay = [\"queue:send,take a*\", \"cluster:*\"]")).is_empty());
        for (line, words) in [
            ("may = [\"queue:send a,b\"]".to_owned(), "'a,b' of 'a' is one name"),
            ("may = [\"lock:hold a b*\"]".to_owned(), "'a b*' of 'a' is one name"),
            (format!("tokens = [\"{}\"]", Digest::of(b"\n")), "empty token"),
        ] {
            assert!(doubts(&line).concat().contains(words), "{line}");
        }
    }

    #[test]
    fn a_token_among_the_permissions_stays_secret() {
        let token = crate::new_token().unwrap();
        let error = Rules::parse(&format!("[identity.a]\nmay = [\"{token}\"]\n")).unwrap_err();
        assert!(error.starts_with("line 2: ") && !error.contains(&token), "{error}");
    }

    #[test]
    fn a_secret_in_the_wrong_place_is_not_repeated() {
        let token = crate::new_token().unwrap();
        for secret in [token.as_str(), "s3cret-of-ours"] {
            for text in ["mode = \"X\"", "X = 1", "[identity.a]\nX = true", "[X]", "[identity.a]\nbytes_max = \"X\""] {
                let error = Rules::parse(&text.replace('X', secret)).unwrap_err();
                assert!(error.starts_with("line ") && !error.contains(secret), "{error}");
            }
        }
        assert!(!Rules::parse(&format!("[identity.\"{token} \"]")).unwrap_err().contains(&token));
    }

    #[test]
    fn a_mistake_has_its_line_and_a_token_stays_secret() {
        let twice = format!("[identity.a]\ntokens = [\"{TOKEN}\"]\n[identity.b]\ntokens = [\n\"{TOKEN}\"]\n");
        for (text, line, word) in [
            ("mode = \"of\"\n", "line 1: ", "observe"),
            ("[identity.a]\nrevoked = []\n", "line 2: ", "at the top"),
            ("\nmodes = 1\n", "line 2: ", "modes"),
            ("[identity.a]\nmay = [\n  \"queue:take a\",\n  \"queue:tkae a\",\n]\n", "line 4: ", "tkae"),
            ("[identity.a]\ntokens = [\"sesame\"]\n", "line 2: ", "trine access token"),
            ("[identity.a]\ntokens = \"sesame\"\n", "line 2: ", "expected"),
            (format!("[identity.anyone]\ntokens = [\"{TOKEN}\"]\n").as_str(), "line 2: ", "no token"),
            ("\nrevoked = [\"sesame\"]\n", "line 2: ", "trine cert show"),
            (&format!("revoked = [\"{TOKEN}\"]\n[identity.a]\ntokens = [\"{TOKEN}\"]\n"), "line 1: ", "a token"),
            ("[identity.a]\ncertificates = [\"*.example\"]\n", "line 2: ", "exact DNS name"),
            ("[identity.a]\ncertificates = [\"b.main.trine.internal\"]\n", "line 2: ", "outside"),
            ("[identity.anyone]\ncertificates = [\"a\"]\n", "line 2: ", "no certificate"),
            ("[identity.a]\ncertificates = [\"x\"]\n[identity.b]\ncertificates = [\"X\"]\n", "line 4: ", "'a' has"),
            (twice.as_str(), "line 5: ", "'a' has this token"),
            ("[identity.a]\nconnections_max = 0\n", "line 2: ", "1 or more"),
            ("[identity.a]\nshares = { sesame = 1 }\n", "line 2: ", "one of messages,"),
            ("[shares]\nmarks = 1\n", "line 2: ", "fences"),
            ("[identity.a]\nfence_ttl_ms = 999999999999999\n", "line 2: ", "at most"),
            ("[identity.a]\nrequests_max = -1\n", "line 2: ", "whole number"),
            ("[shares]\nmessage_bytes = \"1GB\"\n", "line 2: ", "whole number"),
            ("[identity.a]\nmay = [\"queue:send, take a\"]\n", "line 2: ", "no space"),
            ("[identity.\"a:b\"]\n", "'a:b' is no name", ""),
        ] {
            let error = Rules::parse(text).unwrap_err();
            assert!(error.contains(line) && error.contains(word) && !error.contains("sesame"), "{text}: {error}");
        }
    }
}
