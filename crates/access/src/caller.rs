//! Authenticates a client, and authorizes its requests by the access file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trine_gateway::inquiry::{ClientPermissions, Granted};
use trine_gateway::{Credentials, Signed};
use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::cluster::RefusalsListed;
use trine_protocol::needs::{Action, Need};
use trine_protocol::operations::is_probing;
use trine_protocol::saved::{compared, visible};
use trine_protocol::{Error, ErrorCode, Reason, Request};
use trine_replica::session_id::Owner;
use trine_runtime::mutex::Mutex;
use trine_settings::{Anonymous, Secret};
use trine_telemetry::metrics::{self, Refused};
use trine_tls::{Listed, Proof};

use super::account::{Account, Accounts, Counted, Resource};
use super::file::{ANYONE, Mode, administers, missing, refusal, without_names};
use super::fill_leases::FillLeases;
use super::listing::Visible;
use super::refusals::{Refusals, change_of};
use super::troubles::ExpiryLog;
use super::{Digest, Key, Keys, Permission, Rules};

const LOG_TARGET: &str = "trine::access::caller";

/// Time between two reads of the access file. A change takes effect at the second read that finds it, which leaves
/// connections one of the promised two seconds to close.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The audit entry and the error for wrong credentials.
const LOGIN: &str = "log in with unknown credentials";
const WRONG: &str = "the credentials are missing or wrong";
/// The same for a client on another machine that uses no TLS.
const LOGIN_IN_CLEAR: &str = "log in without TLS";
const WRONG_OR_IN_CLEAR: &str = "the credentials are missing or wrong, or they are a token that came without TLS, so that others can read it \
                                 on its way: use --tls-dir, or https:// for HTTP";

/// The same for an access key that the node does not have.
const SIGN_UNKNOWN: &str = "sign with an unknown access key";
const UNKNOWN_KEY: &str =
    "this node has no such access key: `trine access key` makes one for the file of --access-keys";
const NOT_THE_SECRET: &str = "this node has no such access key, so the cluster's secret must be the secret access key";

/// The audit entry for credentials that are wrong, or those of another identity, beside a valid certificate.
const LOGIN_TWICE: &str = "show credentials beside its certificate, which alone counts";

/// The same for a client that shows nothing at a port that demands credentials.
const LOGIN_WITHOUT: &str = "log in without credentials";
const MISSING: &str = "this port demands credentials: give the cluster's secret or a token (TRINE_CREDENTIALS, TRINE_TOKEN in Go \
                       and TypeScript, or the header `Authorization: Bearer`), show a certificate (TRINE_TLS_DIR, or --cert of \
                       curl), or for SQS sign the request";

/// The result of authenticating a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// A node of this cluster, or a client with the cluster's own secret. It may do everything, so administrators
    /// cannot lock themselves out.
    Cluster,
    /// A client with a certificate for this name.
    Certified(Arc<str>),
    /// A client with this access token, which belongs to this identity as long as the file lists it.
    Token(Arc<str>, Digest),
    /// A client that has signed with this key, which counts as long as its file lists it.
    Key(Arc<Key>),
    /// An unauthenticated client.
    Anyone,
}

/// The result of authenticating a client, with its circumstances.
#[derive(Debug)]
pub(super) struct Admission {
    pub(super) caller: Caller,
    /// Whether the client gets in only because the file observes.
    pub(super) is_tolerated: bool,
    /// Whether its certificate overrides credentials that name somebody else, or nobody.
    pub(super) ignores_credentials: bool,
}

impl From<Caller> for Admission {
    fn from(caller: Caller) -> Self {
        Self { caller, is_tolerated: false, ignores_credentials: false }
    }
}

impl Caller {
    /// The name of the caller's identity.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Cluster => "the cluster",
            Self::Certified(name) | Self::Token(name, _) => name,
            Self::Key(key) => &key.identity,
            Self::Anyone => ANYONE,
        }
    }

    /// The owner of the caller's sessions.
    pub(super) fn owner(&self) -> Owner {
        Owner::named(self.name())
    }
}

/// A node's access rules, and its refusals.
#[derive(Debug)]
pub struct Access {
    /// The access file. Without one, every authenticated client may do everything.
    path: Option<PathBuf>,
    /// The file of the access keys.
    keys_path: Option<PathBuf>,
    /// The secret of `--credentials`; empty if none.
    secret: Secret,
    rules: watch::Sender<Arc<Rules>>,
    /// Why the file is refused now, if it is.
    complaint: Mutex<Option<String>>,
    listed: Listed,
    accounts: Accounts,
    pub(super) fill_leases: FillLeases,
    pub(super) refusals: Arc<Refusals>,
}

impl Access {
    /// Reads the file.
    ///
    /// # Errors
    /// One line: a node does not start with an invalid file.
    pub fn open(path: PathBuf, secret: Secret) -> Result<Self, String> {
        let rules = Rules::read(&path)?;
        Ok(Self::new(path, secret, rules))
    }

    pub fn new(path: PathBuf, secret: Secret, rules: Rules) -> Self {
        Self { path: Some(path), ..Self::without_file(secret, rules) }
    }

    /// Adds the access keys of a file, if there is one.
    ///
    /// # Errors
    /// As [`Access::open`].
    pub fn with_keys(self, keys_path: Option<PathBuf>) -> Result<Self, String> {
        if let Some(path) = &keys_path {
            self.replace_keys(Keys::read(path)?);
        }
        Ok(Self { keys_path, ..self })
    }

    /// For a node without an access file.
    pub fn of_proof(secret: Secret) -> Self {
        Self::without_file(secret, Rules::default())
    }

    fn without_file(secret: Secret, rules: Rules) -> Self {
        let refusals = Arc::new(Refusals::default());
        let listed = Listed::new(Arc::<Refusals>::clone(&refusals));
        listed.replace(rules.lists.clone());
        Self {
            path: None,
            keys_path: None,
            secret,
            rules: watch::Sender::new(Arc::new(rules)),
            complaint: Mutex::default(),
            listed,
            accounts: Accounts::default(),
            fill_leases: FillLeases::default(),
            refusals,
        }
    }

    pub fn has_file(&self) -> bool {
        self.path.is_some()
    }

    /// The digests of the access file and of the keys in effect.
    pub fn digest(&self) -> Option<String> {
        let rules = self.rules();
        let keys = self.keys_path.as_ref().map(|_| format!(", keys {}", rules.keys.digest())).unwrap_or_default();
        self.has_file().then(|| format!("{}{keys}", rules.digest))
    }

    /// Why the file is refused now, if it is. Every client may read this.
    pub fn complaint(&self) -> Option<String> {
        let complaint = self.complaint.lock();
        Some(without_names(complaint.as_ref()?, self.path.as_ref()?))
    }

    /// Records why the file is refused, or that it is not. Logs each new reason.
    pub(super) fn complain(&self, error: Option<String>) {
        metrics::node().access_file_unusable.set(u8::from(error.is_some()));
        let mut complaint = self.complaint.lock();
        if let Some(error) = error.as_ref().filter(|_| error != *complaint) {
            tracing::error!(target: LOG_TARGET, "the access file is wrong, so the one before it still counts: {error}");
        }
        *complaint = error;
    }

    /// The file's lists of certificates, which follow each change.
    pub fn listed(&self) -> Listed {
        self.listed.clone()
    }

    /// The rules in effect.
    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.rules.borrow())
    }

    /// Subscribes to changes of the rules.
    pub(super) fn changes(&self) -> watch::Receiver<Arc<Rules>> {
        self.rules.subscribe()
    }

    pub(super) fn replace(&self, rules: Rules) {
        self.listed.replace(rules.lists.clone());
        self.accounts.change(|identity| rules.limits(identity));
        self.rules.send_replace(Arc::new(rules));
        self.refusals.forget_recent();
    }

    pub(super) fn replace_keys(&self, keys: Keys) {
        self.rules.send_modify(|rules| Arc::make_mut(rules).keys = Arc::new(keys));
    }

    /// The account that counts the caller's usage; None if the caller has no limits.
    pub(super) fn account(&self, caller: &Caller) -> Option<Arc<Account>> {
        let is_limited = self.has_file() && *caller != Caller::Cluster;
        is_limited.then(|| self.accounts.of(caller.name(), self.rules().limits(caller.name())))
    }

    /// The account for the body of a signed request, whose signature is not checked yet. Anybody can claim to know the
    /// cluster's secret, so until then such a request counts as one without credentials.
    pub(super) fn account_of_signer(&self, caller: &Caller) -> Option<Arc<Account>> {
        match caller {
            Caller::Cluster => Some(self.accounts.of(ANYONE, self.rules().limits(ANYONE))),
            _ => self.account(caller),
        }
    }

    /// Counts one more connection or request of an identity.
    ///
    /// # Errors
    /// `TooManyConnections` or `TooManyInFlight`, with the limit and how to raise it.
    pub(super) fn count(&self, account: &Arc<Account>, resource: Resource) -> Result<Counted, Error> {
        let (counted, fits) = account.add(resource);
        let Err(error) = fits else { return Ok(counted) };
        let refused = self.rules().mode == Mode::Enforce;
        let need = match resource {
            Resource::Connection => "have more connections",
            Resource::Request => "have more requests in flight",
        };
        self.refusals.note(account.identity(), need.to_owned(), refused);
        if !refused {
            return Ok(counted);
        }
        metrics::node().refuse(Refused::TooManyOfIdentity);
        Err(error)
    }

    /// Whether the caller administers the cluster.
    pub(super) fn administers(&self, caller: &Caller) -> bool {
        self.may_do_everything(caller) || administers(permissions(&self.rules(), caller))
    }

    /// Who pays for the caller's requests.
    pub(super) fn payer(&self, caller: &Caller) -> Payer {
        if *caller == Caller::Cluster { Payer::default() } else { self.payer_of(caller.name()) }
    }

    /// The terms for a request that the node makes for an identity.
    ///
    /// # Errors
    /// `Forbidden` unless the identity's permissions cover these needs now.
    pub fn acting_for(&self, identity: &str, needs: &[Need<'_>]) -> Result<Payer, Error> {
        let caller = Caller::Certified(identity.into());
        for need in needs {
            // A client's own refusal lists its permissions. This one is stored, and other identities see it.
            let brief = |error: Error| Error { message: format!("'{identity}' may not {need}"), ..error };
            self.permit(&caller, std::slice::from_ref(need)).map_err(brief)?;
        }
        Ok(self.payer_of(identity))
    }

    /// The terms of an identity; nobody's without an access file.
    pub fn payer_of(&self, identity: &str) -> Payer {
        if self.has_file() { self.rules.borrow().payer(identity) } else { Payer::default() }
    }

    /// Reads the file again. A change takes effect once two reads agree, with the earlier digest in `seen`: a
    /// half-written file may be valid too. Returns whether the rules have changed. Blocks.
    pub(super) fn poll(&self, seen: &mut Option<Digest>) -> Result<bool, String> {
        let Some(path) = &self.path else { return Ok(false) };
        let Some(rules) = self.rules().read_changed(path)? else {
            *seen = None;
            return Ok(false);
        };
        let is_settled = seen.as_ref() == Some(&rules.digest);
        *seen = Some(rules.digest.clone());
        if is_settled {
            self.replace(rules);
        }
        Ok(is_settled)
    }

    /// The same for the file of the keys. A mistake in one of the two files holds up no change of the other.
    pub(super) fn poll_keys(&self, seen: &mut Option<Keys>) -> Result<bool, String> {
        let Some(path) = &self.keys_path else { return Ok(false) };
        let before = seen.take();
        *seen = Some(Keys::read(path)?).filter(|keys| *keys != *self.rules().keys);
        let Some(settled) = before.filter(|before| seen.as_ref() == Some(before)) else { return Ok(false) };
        self.replace_keys(settled);
        Ok(true)
    }

    /// Authenticates a client.
    ///
    /// # Errors
    /// `Unauthenticated`, without details, which would help an attacker to guess.
    pub(super) fn judge(&self, shown: &Credentials<'_>, anonymous: Anonymous) -> Result<Admission, Error> {
        let secret = shown.secret.unwrap_or_default();
        let in_clear = match shown.proof {
            Proof::Node(_) => return Ok(Caller::Cluster.into()),
            Proof::Client(name) => return Ok(self.certified(name, secret)),
            Proof::Nothing => false,
            Proof::InClear => true,
        };
        if let Some(signed) = &shown.signed {
            return self.signer(signed, anonymous);
        }
        if self.is_own(secret) {
            return Ok(Caller::Cluster.into());
        }
        if secret.is_empty() {
            let admitted = self.check_anonymous(anonymous);
            // On an open port, the record tells the operator who is still left. An access file records what they do.
            if (admitted.is_err() || !self.has_file()) && !is_probing() {
                self.refusals.note(ANYONE, LOGIN_WITHOUT.to_owned(), admitted.is_err());
            }
            return admitted.map(|()| Caller::Anyone.into());
        }
        let rules = self.rules();
        let owner = owner(&rules, secret).filter(|(name, _)| shown.name.is_none_or(|given| given == *name));
        let is_tolerated = owner.is_none() || in_clear;
        if is_tolerated {
            let passes = (rules.mode == Mode::Observe && owner.is_some()) || self.ignores_wrong_credentials(anonymous);
            // Right and wrong tokens get the same answer, because an eavesdropper can read the answer too.
            let may_be_token = in_clear && self.has_file();
            let (what, why) = if may_be_token { (LOGIN_IN_CLEAR, WRONG_OR_IN_CLEAR) } else { (LOGIN, WRONG) };
            self.refusals.note(ANYONE, what.to_owned(), !passes);
            if !passes {
                let error = Error::new(ErrorCode::Unauthenticated, why);
                return Err(if may_be_token { error.with_reason(Reason::NeedsTls) } else { error });
            }
        }
        let caller = owner.map_or(Caller::Anyone, |(name, token)| Caller::Token(name.into(), token));
        Ok(Admission { is_tolerated: is_tolerated && self.has_file(), ..caller.into() })
    }

    /// Whether a port with this rule admits a client without credentials now. Records no refusal.
    ///
    /// # Errors
    /// `Unauthenticated`.
    pub fn check_anonymous(&self, anonymous: Anonymous) -> Result<(), Error> {
        let rules = self.rules.borrow();
        let is_admitted = match (anonymous, rules.mode) {
            (Anonymous::Admitted, _) | (Anonymous::IfGrantedOrObserving, Mode::Observe) => true,
            // A file that observes would let the client do everything.
            (Anonymous::Refused, _) | (Anonymous::IfGranted, Mode::Observe) => false,
            (Anonymous::IfGranted | Anonymous::IfGrantedOrObserving, Mode::Enforce) => {
                !rules.permissions(ANYONE).is_empty()
            }
        };
        if is_admitted { Ok(()) } else { Err(Error::new(ErrorCode::Unauthenticated, MISSING)) }
    }

    /// Whether wrong credentials count as none: a client without any may do everything at this port.
    pub(super) fn ignores_wrong_credentials(&self, anonymous: Anonymous) -> bool {
        let is_enforced = self.has_file() && self.rules.borrow().mode == Mode::Enforce;
        !is_enforced && self.check_anonymous(anonymous).is_ok()
    }

    /// Admits the owner of an access key, or a client that has signed with the cluster's secret under any other key
    /// id. The secret of a signature does not travel, so it counts without TLS too.
    fn signer(&self, signed: &Signed<'_>, anonymous: Anonymous) -> Result<Admission, Error> {
        let rules = self.rules();
        let own = visible(self.secret.reveal());
        let (what, why) = match rules.keys.0.get(signed.key) {
            Some(key) => match (signed.check)(key.secret.reveal()) {
                Ok(()) => return Ok(Caller::Key(Arc::clone(key)).into()),
                Err(why) => (format!("show a wrong or expired signature of '{}'", key.identity), why),
            },
            None if own.is_empty() => (SIGN_UNKNOWN.to_owned(), UNKNOWN_KEY.to_owned()),
            None => match (signed.check)(&own) {
                Ok(()) => return Ok(Caller::Cluster.into()),
                Err(why) => (SIGN_UNKNOWN.to_owned(), format!("{NOT_THE_SECRET}: {why}")),
            },
        };
        let passes = self.ignores_wrong_credentials(anonymous);
        self.refusals.note(ANYONE, what, !passes);
        if !passes {
            return Err(Error::new(ErrorCode::Unauthenticated, why));
        }
        Ok(Admission { is_tolerated: self.has_file(), ..Caller::Anyone.into() })
    }

    /// Whether this is the cluster's secret.
    fn is_own(&self, secret: &[u8]) -> bool {
        let own = self.secret.reveal().as_bytes();
        !own.is_empty() && Digest::of(&compared(own)).is(&Digest::of(&compared(secret)))
    }

    /// Admits the owner of a certificate. Programs send the cluster's secret too, for ports that do not require TLS.
    fn certified(&self, name: &Arc<str>, secret: &[u8]) -> Admission {
        let is_its_token = || owner(&self.rules(), secret).is_some_and(|(owner, _)| owner == &**name);
        let ignores_credentials = !secret.is_empty() && !self.is_own(secret) && !is_its_token();
        if ignores_credentials {
            self.refusals.note(name, LOGIN_TWICE.to_owned(), false);
        }
        Admission { ignores_credentials, ..Caller::Certified(Arc::clone(name)).into() }
    }

    /// The names that the caller may see of a listing, if that is only a part of what it asks for.
    pub(super) fn visible(&self, caller: &Caller, listing: &Request) -> Option<Visible> {
        let rules = self.rules();
        if self.may_do_everything(caller) {
            return None;
        }
        Visible::of(listing, permissions(&rules, caller))
    }

    /// Whether the caller may do all of this now.
    ///
    /// # Errors
    /// `Forbidden`, with the first need that is not granted; `Unauthenticated` if the caller's token is revoked.
    pub(super) fn permit(&self, caller: &Caller, needs: &[Need<'_>]) -> Result<(), Error> {
        if self.may_do_everything(caller) {
            return Ok(());
        }
        let rules = self.rules();
        let permissions = permissions(&rules, caller);
        let Some(need) = missing(permissions, needs) else { return Ok(()) };
        let refused = rules.mode == Mode::Enforce;
        // While the file observes, a probe is executed, and the request that would replace it is never sent.
        let is_recorded = !refused || !is_probing();
        if is_recorded {
            self.refusals.note(caller.name(), need.to_string(), refused);
        }
        if !refused {
            return Ok(());
        }
        check_revocation(&rules, caller)?;
        if is_recorded {
            metrics::node().refuse(Refused::Forbidden);
        }
        Err(Error::new(ErrorCode::Forbidden, refusal(caller.name(), permissions, &need)))
    }

    /// Whether the caller's permissions cover all these needs. Records no refusal.
    pub(super) fn allows(&self, caller: &Caller, needs: &[Need<'_>]) -> bool {
        self.may_do_everything(caller) || missing(permissions(&self.rules(), caller), needs).is_none()
    }

    /// The caller's name, and each action of its permissions.
    pub(super) fn client_permissions(&self, caller: &Caller) -> ClientPermissions {
        let rules = self.rules();
        let granted = |need| match need {
            Need::Session => None,
            Need::Somewhere(action) => Some(Granted { action, name: String::new(), is_prefix: true }),
            Need::On(action, name) => Some(Granted { action, name: name.to_owned(), is_prefix: false }),
            Need::OnAll(action, name) => Some(Granted { action, name: name.to_owned(), is_prefix: true }),
        };
        let is_restricted = !self.may_do_everything(caller) && rules.mode == Mode::Enforce;
        let granted = is_restricted
            .then(|| permissions(&rules, caller).iter().flat_map(Permission::needs).filter_map(granted).collect());
        ClientPermissions { identity: caller.name().to_owned(), granted }
    }

    pub(super) fn may_do_everything(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Cluster => true,
            // Without a file, only an open port admits `Anyone`.
            Caller::Certified(_) | Caller::Anyone => !self.has_file(),
            Caller::Token(..) | Caller::Key(_) => false,
        }
    }

    /// Records that the node could not do something for an identity, which no client has been told.
    pub fn note_refusal(&self, identity: &str, what: String) {
        self.refusals.note(identity, what, true);
    }

    /// The recent refusals.
    pub(super) fn refusals(&self) -> RefusalsListed {
        RefusalsListed { refusals: self.refusals.list() }
    }

    /// Writes an administrator's action to the audit log.
    pub(super) fn note_administration(&self, caller: &Caller, request: &Request, needs: &[Need<'_>]) {
        let needs: Vec<String> = needs.iter().map(ToString::to_string).collect();
        self.refusals.note_action(caller.name(), request.command().name(), &needs, change_of(request));
    }
}

impl Admission {
    /// Whether the client's connection may stay open under these rules.
    ///
    /// # Errors
    /// `Unauthenticated`, with the reason.
    pub(super) fn check(&self, rules: &Rules) -> Result<(), Error> {
        if self.is_tolerated && rules.mode == Mode::Enforce {
            let why = "this connection was let in only while the access file observed, and it is enforced now";
            return Err(Error::new(ErrorCode::Unauthenticated, why));
        }
        check_revocation(rules, &self.caller)
    }

    /// Whether the client may keep under the rules `now` every copy that it could get under those `before`.
    ///
    /// # Errors
    /// `Forbidden`, with a permission that it has lost.
    pub(super) fn check_copies(&self, before: &Rules, now: &Rules) -> Result<(), Error> {
        const ACTIONS: [Action; 2] = [Action::CacheRead, Action::CacheCopy];
        if self.caller == Caller::Cluster || now.mode == Mode::Observe {
            return Ok(());
        }
        let mut had: Vec<Need<'_>> = match before.mode {
            Mode::Observe => ACTIONS.iter().map(|action| Need::OnAll(*action, "")).collect(),
            Mode::Enforce => permissions(before, &self.caller).iter().flat_map(Permission::needs).collect(),
        };
        had.retain(|need| matches!(need, Need::On(action, _) | Need::OnAll(action, _) if ACTIONS.contains(action)));
        let Some(lost) = missing(permissions(now, &self.caller), &had) else { return Ok(()) };
        let why = format!("'{}' may not {lost} any more, so the copies of this connection end", self.caller.name());
        Err(Error::new(ErrorCode::Forbidden, why))
    }
}

/// The identity that has this token, and the digest by which the file lists it: that of its exact or its visible bytes.
fn owner<'a>(rules: &'a Rules, token: &[u8]) -> Option<(&'a str, Digest)> {
    // A script that hashes an unset variable writes the digest of a blank token into the file.
    if visible(&String::from_utf8_lossy(token)).is_empty() {
        return None;
    }
    let find = |token: &[u8]| {
        let digest = Digest::of(token);
        rules.owner(&digest).map(|name| (name, digest))
    };
    find(token).or_else(|| find(&compared(token)))
}

fn check_revocation(rules: &Rules, caller: &Caller) -> Result<(), Error> {
    match caller {
        Caller::Token(name, token) if !rules.has(name, token) => {
            let why = format!("this token of '{name}' is revoked: the access file does not list it any more");
            Err(Error::new(ErrorCode::Unauthenticated, why))
        }
        Caller::Key(key) if rules.keys.0.get(&key.id) != Some(key) => {
            let why = format!("this access key of '{}' is revoked: its file does not list it any more", key.identity);
            Err(Error::new(ErrorCode::Unauthenticated, why))
        }
        _ => Ok(()),
    }
}

impl trine_queue::Permissions for Access {
    fn sender(&self, identity: &Identity, queue: &str) -> Option<Payer> {
        self.acting_for(identity.as_str(), &[Need::On(Action::QueueSend, queue)]).ok()
    }
}

/// The permissions that a caller has now.
fn permissions<'a>(rules: &'a Rules, caller: &Caller) -> &'a [Permission] {
    if check_revocation(rules, caller).is_ok() { rules.permissions(caller.name()) } else { &[] }
}

/// Reads the access file again whenever it changes, if there is one, and writes the audit log, until `close`.
pub async fn follow(access: Arc<Access>, close: CancellationToken) {
    let mut seen = (None, None);
    let mut expiries = ExpiryLog::default();
    while close.run_until_cancelled(trine_runtime::clock::sleep_to_multiple(POLL_INTERVAL)).await.is_some() {
        access.refusals.write(false);
        expiries.tick(&access);
        if !access.has_file() {
            continue;
        }
        let polled = Arc::clone(&access);
        let poll = move || {
            let results = [polled.poll(&mut seen.0), polled.poll_keys(&mut seen.1)];
            (results, seen)
        };
        // This fails only if the runtime shuts down.
        let Ok((results, found)) = tokio::task::spawn_blocking(poll).await else { break };
        seen = found;
        if results.contains(&Ok(true)) {
            access.refusals.audit(json!({ "event": "access file changed", "digest": access.digest() }));
        }
        access.complain(results.into_iter().find_map(Result::err));
    }
    access.refusals.write(true);
}
