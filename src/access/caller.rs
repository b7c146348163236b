//! Authenticates a client, and authorizes its requests by the access file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trine_core::node::session_id::Owner;
use trine_protocol::cluster::RefusalsListed;
use trine_protocol::needs::{Action, Need};
use trine_protocol::{Error, ErrorCode};

use crate::config::Secret;
use crate::gateway::Credentials;
use crate::metrics::{self, Refused};
use crate::tls::{Listed, Proof};

use super::account::{Account, Accounts, Counted, Resource};
use super::file::{ANYONE, Mode, missing, refusal};
use super::refusals::Refusals;
use super::{Digest, Grant, Rules};

/// Time between two reads of the access file. A change takes effect at the second read that finds it.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The audit entry and the error for wrong credentials.
const LOGIN: &str = "log in with unknown credentials";
const WRONG: &str = "the credentials are missing or wrong";
/// The same for a client on another machine that uses no TLS.
const LOGIN_IN_CLEAR: &str = "log in without TLS";
const WRONG_OR_IN_CLEAR: &str = "the credentials are missing or wrong, or they are a token that came without TLS, so that others can read it \
                                 on its way: use --tls-dir, or https:// for HTTP";

/// The advice for an unauthenticated client on a port that demands TLS.
const HOW_TO_PROVE: &str =
    "show a certificate of `trine cert client` (--tls-dir, or --cert of curl), or the secret of the nodes";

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
    /// An unauthenticated client.
    Anyone,
}

impl Caller {
    /// The name of the caller's identity.
    fn name(&self) -> &str {
        match self {
            Self::Cluster => "the cluster",
            Self::Certified(name) | Self::Token(name, _) => name,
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
pub(crate) struct Access {
    /// The access file. Without one, every authenticated client may do everything.
    path: Option<PathBuf>,
    /// The secret of `--credentials`; empty if none.
    secret: Secret,
    rules: watch::Sender<Arc<Rules>>,
    listed: Listed,
    accounts: Accounts,
    refusals: Refusals,
}

impl Access {
    /// Reads the file.
    ///
    /// # Errors
    /// One line: a node does not start with an invalid file.
    pub(crate) fn open(path: PathBuf, secret: Secret) -> Result<Self, String> {
        let rules = Rules::read(&path)?;
        Ok(Self::new(path, secret, rules))
    }

    pub(crate) fn new(path: PathBuf, secret: Secret, rules: Rules) -> Self {
        Self { path: Some(path), ..Self::without_file(secret, rules) }
    }

    /// For ports that demand authentication although there is no access file.
    pub(crate) fn of_proof(secret: Secret) -> Self {
        Self::without_file(secret, Rules::default())
    }

    fn without_file(secret: Secret, rules: Rules) -> Self {
        let listed = Listed::default();
        listed.replace(rules.lists.clone());
        Self {
            path: None,
            secret,
            rules: watch::Sender::new(Arc::new(rules)),
            listed,
            accounts: Accounts::default(),
            refusals: Refusals::default(),
        }
    }

    pub(crate) fn has_file(&self) -> bool {
        self.path.is_some()
    }

    /// The digest of the access file in effect.
    pub(crate) fn digest(&self) -> Option<String> {
        self.has_file().then(|| self.rules().digest.to_string())
    }

    /// The file's lists of certificates, which follow each change.
    pub(crate) fn listed(&self) -> Listed {
        self.listed.clone()
    }

    /// The rules in effect.
    fn rules(&self) -> Arc<Rules> {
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
    }

    /// The account that counts the caller's usage; None if the caller has no limits.
    pub(super) fn account(&self, caller: &Caller) -> Option<Arc<Account>> {
        let is_limited = self.has_file() && *caller != Caller::Cluster;
        is_limited.then(|| self.accounts.of(caller.name(), self.rules().limits(caller.name())))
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
        let is_granted =
            |action: &Action| missing(grants(&self.rules(), caller), &[Need::Somewhere(*action)]).is_none();
        let mut actions = Action::ALL.iter().filter(|action| action.service() == "cluster");
        self.may_do_everything(caller) || actions.any(is_granted)
    }

    /// Reads the file again. A change takes effect once two reads agree, with the earlier digest in `seen`: a
    /// half-written file may be valid too. Returns whether the rules have changed. Blocks.
    pub(super) fn look(&self, seen: &mut Option<Digest>) -> Result<bool, String> {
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

    /// Authenticates a client.
    ///
    /// # Errors
    /// `Unauthenticated`, without details, which would help an attacker to guess.
    pub(super) fn judge(&self, shown: &Credentials<'_>) -> Result<Caller, Error> {
        let in_clear = match shown.proof {
            Proof::Node(_) => return Ok(Caller::Cluster),
            Proof::Client(name) => return Ok(Caller::Certified(Arc::clone(name))),
            Proof::Nothing => false,
            Proof::InClear => true,
        };
        let Some(secret) = shown.secret else { return Ok(Caller::Anyone) };
        let token = Digest::of(secret);
        let own = self.secret.reveal().as_bytes();
        if !own.is_empty() && Digest::of(own).is(&token) {
            return Ok(Caller::Cluster);
        }
        let may_be_anyone = own.is_empty() || !shown.is_asked;
        // If the node knows neither a secret nor a token, the client's credentials are meant for another server.
        let proves_nothing = secret.is_empty() || (own.is_empty() && !self.has_file());
        if may_be_anyone && proves_nothing {
            return Ok(Caller::Anyone);
        }
        let rules = self.rules();
        let owner = rules.owner(&token).filter(|name| shown.name.is_none_or(|given| given == *name));
        if owner.is_none() || in_clear {
            // A client that got in with any credentials before there was a file still gets in while the file only
            // observes.
            let passes = rules.mode == Mode::Observe && (may_be_anyone || owner.is_some());
            // Right and wrong tokens get the same answer, because an eavesdropper can read the answer too.
            let (what, why) = if in_clear { (LOGIN_IN_CLEAR, WRONG_OR_IN_CLEAR) } else { (LOGIN, WRONG) };
            self.refusals.note(ANYONE, what.to_owned(), !passes);
            if !passes {
                return Err(Error::new(ErrorCode::Unauthenticated, why));
            }
        }
        Ok(owner.map_or(Caller::Anyone, |name| Caller::Token(name.into(), token)))
    }

    /// Whether the caller may do all of this now.
    ///
    /// # Errors
    /// `Forbidden`, with the first need that is not granted.
    pub(super) fn permit(&self, caller: &Caller, needs: &[Need<'_>]) -> Result<(), Error> {
        if self.may_do_everything(caller) {
            return Ok(());
        }
        let rules = self.rules();
        let grants = grants(&rules, caller);
        let Some(need) = missing(grants, needs) else { return Ok(()) };
        let refused = rules.mode == Mode::Enforce;
        self.refusals.note(caller.name(), need.to_string(), refused);
        if !refused {
            return Ok(());
        }
        metrics::node().refuse(Refused::Forbidden);
        let why = match self.has_file() {
            true => refusal(caller.name(), grants, &need),
            false => format!("a client that proves nothing may not {need} here: {HOW_TO_PROVE}"),
        };
        Err(Error::new(ErrorCode::Forbidden, why))
    }

    /// Whether the caller's grants cover all these needs. Records no refusal.
    pub(super) fn allows(&self, caller: &Caller, needs: &[Need<'_>]) -> bool {
        self.may_do_everything(caller) || missing(grants(&self.rules(), caller), needs).is_none()
    }

    fn may_do_everything(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Cluster => true,
            Caller::Certified(_) => !self.has_file(),
            Caller::Token(..) | Caller::Anyone => false,
        }
    }

    /// The recent refusals.
    pub(super) fn refusals(&self) -> RefusalsListed {
        RefusalsListed { refusals: self.refusals.list() }
    }

    /// Writes an administrator's action to the audit log.
    pub(super) fn note_administration(&self, caller: &Caller, command: &'static str, needs: &[Need<'_>]) {
        let needs: Vec<String> = needs.iter().map(ToString::to_string).collect();
        self.refusals.note_action(caller.name(), command, &needs);
    }
}

/// The grants that a caller has now.
fn grants<'a>(rules: &'a Rules, caller: &Caller) -> &'a [Grant] {
    match caller {
        // The token may have been revoked since.
        Caller::Token(name, token) if !rules.has(name, token) => &[],
        _ => rules.grants(caller.name()),
    }
}

/// Reads the access file again whenever it changes, if there is one, and writes the audit log, until `close`.
pub(crate) async fn follow(access: Arc<Access>, close: CancellationToken) {
    let mut complaint = String::new();
    let mut seen = None;
    while close.run_until_cancelled(tokio::time::sleep(LOOK_EVERY)).await.is_some() {
        access.refusals.write(false);
        if !access.has_file() {
            continue;
        }
        let looking = Arc::clone(&access);
        let look = move || {
            let looked = looking.look(&mut seen);
            (looked, seen)
        };
        // This fails only if the runtime shuts down.
        let Ok((looked, found)) = tokio::task::spawn_blocking(look).await else { break };
        seen = found;
        metrics::node().access_file_unusable.set(u8::from(looked.is_err()));
        match looked {
            Ok(changed) => {
                complaint.clear();
                if changed {
                    let digest = access.rules().digest.to_string();
                    access.refusals.audit(json!({ "event": "access file changed", "digest": digest }));
                }
            }
            Err(error) if error == complaint => {}
            Err(error) => {
                tracing::error!("the access file is wrong, so the one before it still counts: {error}");
                complaint = error;
            }
        }
    }
    access.refusals.write(true);
}
