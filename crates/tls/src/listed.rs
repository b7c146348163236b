//! The access file's lists of certificates: the revoked keys, and the names of clients outside Trine's domain.
//!
//! The file names a key and not a certificate: an attacker can change the bytes of an ECDSA signature so that it stays
//! valid, and a renewed certificate may have the stolen key again.
//!
//! # Invariants
//! - Nothing more is read from a connection once the lists or the node's CAs would no longer admit it with its
//!   identity. It only gets the reason, behind what was on its way to it.
//! - A certificate that merely expires keeps its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::ParsedCertificate;
use trine_protocol::tls::{Certificate, Certificates, Name, Side};
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

/// A certificate with fewer days left ends soon.
pub const CERTIFICATE_DAYS_MIN: u64 = 30;
const DAY_SECONDS: u64 = 86_400;
/// How long a certificate counts as in use after its last handshake. A nightly job connects once in this time.
const IN_USE_SECONDS: u64 = 2 * DAY_SECONDS;
/// Identities of which a node reports that their certificates end soon.
const EXPIRING_MAX: usize = 256;

/// The lists of one access file.
#[derive(Clone, Debug, Default)]
pub struct Lists {
    /// Each as [`key_digest`] writes it.
    pub revoked: BTreeSet<String>,
    /// The identity that each DNS name stands for.
    pub clients: BTreeMap<String, String>,
    /// The identities whose names have capital letters. A DNS name has no case, so only a certificate's subject tells
    /// `Billing` from `billing`.
    pub capitalised: BTreeSet<String>,
}

/// The owner of a certificate that was accepted.
#[derive(Clone, Debug)]
pub struct Owner {
    pub name: Name,
    /// The owner's name in messages.
    pub title: String,
    /// The [`key_digest`] of the certificate.
    pub key: String,
    /// The expiry of the certificate, in seconds since 1970.
    ends: u64,
    /// The DNS name by which the lists know the owner, if the certificate has no Trine identity.
    listed_as: Option<String>,
    /// The certificate's subject, if that is the client's name with capitals.
    spelled: Option<String>,
}

/// The SHA-256 of a certificate's public key, as it stands in an access file.
///
/// # Errors
/// If the bytes are no certificate.
pub fn key_digest(certificate: &CertificateDer<'_>) -> Result<String, String> {
    let parsed = ParsedCertificate::try_from(certificate);
    let key = parsed.map_err(|error| format!("the certificate cannot be read: {error}"))?.subject_public_key_info();
    Ok(format!("sha256:{}", hex::encode(Sha256::digest(key))))
}

impl Lists {
    /// Authenticates the owner of these certificates.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn judge(&self, own: &Certificates, shown: &[CertificateDer<'_>], side: Side) -> Result<Owner, String> {
        let owner = self.identify(own, shown, side)?;
        self.check(&owner)?;
        Ok(owner)
    }

    /// The owner of these certificates, even if its key is revoked.
    fn identify(&self, own: &Certificates, shown: &[CertificateDer<'_>], side: Side) -> Result<Owner, String> {
        let leaf = shown.first().ok_or("no certificate was shown")?;
        let certificate = Certificate::read(leaf)?;
        let now = clock::wall_seconds();
        let (mut name, title, listed_as) = match self.client(&certificate)? {
            Some((listed_as, client)) => {
                let title = format!("client {client} ({listed_as})");
                own.verify(&title, shown, side, now)?;
                (Name::Client(client.clone()), title, Some(listed_as.clone()))
            }
            None => {
                let identity = own.judge(shown, side, now)?;
                (identity.name.clone(), identity.to_string(), None)
            }
        };
        let spelled = Some(certificate.subject).filter(|subject| {
            listed_as.is_none()
                && matches!(&name, Name::Client(own) if own != subject && own.eq_ignore_ascii_case(subject))
        });
        if let Some(spelled) = spelled.as_ref().filter(|spelled| self.capitalised.contains(*spelled)) {
            name = Name::Client(spelled.clone());
        }
        Ok(Owner { name, title, key: key_digest(leaf)?, ends: certificate.ends, listed_as, spelled })
    }

    /// The entry for a certificate without a Trine identity.
    fn client(&self, certificate: &Certificate) -> Result<Option<(&String, &String)>, String> {
        if certificate.identity().is_ok() {
            return Ok(None);
        }
        let mut entries = certificate.names.iter().filter_map(|name| self.clients.get_key_value(name));
        let Some(first) = entries.next() else { return Ok(None) };
        match entries.all(|(_, client)| client == first.1) {
            true => Ok(Some(first)),
            false => Err("the certificate has names of more than one identity of the access file".to_owned()),
        }
    }

    fn check(&self, owner: &Owner) -> Result<(), String> {
        if self.revoked.contains(&owner.key) {
            return Err(format!("the certificate of {} is revoked: the access file lists its key", owner.title));
        }
        // True if the file has gained or lost the identity with capitals since the owner was identified.
        let is_spelled_otherwise = |client: &String| {
            owner.spelled.as_ref().is_some_and(|spelled| self.capitalised.contains(spelled) != (spelled == client))
        };
        match (&owner.listed_as, &owner.name) {
            (Some(name), Name::Client(client)) if self.clients.get(name) != Some(client) => {
                Err(format!("the access file does not list {} any more", owner.title))
            }
            (_, Name::Client(client)) if is_spelled_otherwise(client) => {
                Err(format!("the access file makes another identity of {} now", owner.title))
            }
            _ => Ok(()),
        }
    }
}

/// Records the certificates that a node refuses at its ports.
pub trait Witness: fmt::Debug + Send + Sync {
    /// The owner is None if no trusted CA vouches for it.
    fn refused(&self, owner: Option<&Owner>, why: &str);
}

/// The lists in effect, and the connections that depend on them. Clones share both.
#[derive(Clone, Debug, Default)]
pub struct Listed {
    registry: Arc<Mutex<Registry>>,
    witness: Option<Arc<dyn Witness>>,
}

#[derive(Debug, Default)]
struct Registry {
    lists: Arc<Lists>,
    /// One entry for each [`Pass`], by its number.
    open: BTreeMap<u64, Arc<Open>>,
    passes: u64,
    /// The last connection of each client whose certificate ends soon, even if it is closed.
    expiring: BTreeMap<String, Arc<Open>>,
}

impl Registry {
    fn note_expiry(&mut self, open: &Arc<Open>) {
        let Name::Client(identity) = &open.owner.name else { return };
        self.expiring.remove(identity);
        if open.ends_soon(open.admitted) && self.expiring.len() < EXPIRING_MAX {
            self.expiring.insert(identity.clone(), Arc::clone(open));
        }
    }
}

#[derive(Debug)]
struct Open {
    owner: Owner,
    /// The certificates, the side and the time with which the owner was admitted.
    chain: Vec<CertificateDer<'static>>,
    side: Side,
    admitted: u64,
    /// Why the pass is withdrawn, once it is.
    withdrawal: OnceLock<String>,
    /// The one task that reads and writes the connection.
    task: AtomicWaker,
}

impl Open {
    fn ends_soon(&self, now: u64) -> bool {
        self.owner.ends < now + CERTIFICATE_DAYS_MIN * DAY_SECONDS
    }

    fn withdraw(&self, why: String) {
        self.withdrawal.get_or_init(|| why);
        self.task.wake();
    }

    /// Whether these CAs would have admitted the owner too.
    fn verify(&self, own: &Certificates) -> Result<(), String> {
        own.verify(&self.owner.title, &self.chain, self.side, self.admitted).map_err(|why| format!("{why} now"))
    }
}

/// The reason for the other side, if a stream has failed because its pass is withdrawn.
pub fn withdrawal(error: &io::Error) -> Option<Error> {
    error.get_ref()?.downcast_ref().cloned()
}

/// The permission of one connection to stay open.
#[derive(Debug)]
pub struct Pass {
    listed: Listed,
    number: u64,
    open: Arc<Open>,
}

impl Listed {
    pub fn new(witness: Arc<dyn Witness>) -> Self {
        Self { witness: Some(witness), ..Self::default() }
    }

    /// Applies new lists, and closes the connections that they do not allow.
    pub fn replace(&self, lists: Lists) {
        let mut registry = self.registry.lock();
        for open in registry.open.values() {
            lists.check(&open.owner).unwrap_or_else(|why| open.withdraw(why));
        }
        registry.lists = Arc::new(lists);
    }

    /// For each client whose certificate is in use and ends soon: that end. Times are seconds since 1970.
    pub fn expiring(&self, now: u64) -> BTreeMap<String, u64> {
        let mut registry = self.registry.lock();
        registry.expiring.retain(|_, last| now < last.admitted + IN_USE_SECONDS);
        let mut first_ends = BTreeMap::new();
        for open in registry.open.values().chain(registry.expiring.values()).filter(|open| open.ends_soon(now)) {
            let Name::Client(identity) = &open.owner.name else { continue };
            let is_first =
                first_ends.get(identity).map_or(first_ends.len() < EXPIRING_MAX, |first| open.owner.ends < *first);
            if is_first {
                first_ends.insert(identity.clone(), open.owner.ends);
            }
        }
        first_ends
    }

    /// Closes the connections whose certificates none of these CAs has signed. Blocks.
    pub(super) fn trust_only(&self, own: &Certificates) {
        let all: Vec<Arc<Open>> = self.registry.lock().open.values().cloned().collect();
        // Many connections share a chain, and signatures take time.
        let mut verified = BTreeMap::new();
        for open in &all {
            let chain: Vec<&[u8]> = open.chain.iter().map(AsRef::as_ref).collect();
            if let Err(why) = verified.entry(chain).or_insert_with(|| open.verify(own)) {
                open.withdraw(why.clone());
            }
        }
    }

    /// Admits a connection from the owner of these certificates, for as long as the lists allow it.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub(super) fn admit(&self, own: &Certificates, shown: &[CertificateDer<'_>], side: Side) -> Result<Pass, String> {
        // Signatures take time, so they are checked without the lock, and the lists may change meanwhile.
        let lists = Arc::clone(&self.registry.lock().lists);
        let witness = self.witness.as_ref().filter(|_| matches!(side, Side::Connects));
        let refused = |owner: Option<&Owner>, why: &str| witness.iter().for_each(|witness| witness.refused(owner, why));
        let owner = lists.identify(own, shown, side).inspect_err(|why| refused(None, why))?;
        let chain = shown.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let mut registry = self.registry.lock();
        registry.lists.check(&owner).inspect_err(|why| refused(Some(&owner), why))?;
        let (admitted, task) = (clock::wall_seconds(), AtomicWaker::new());
        let open = Arc::new(Open { owner, chain, side, admitted, withdrawal: OnceLock::new(), task });
        registry.note_expiry(&open);
        registry.passes += 1;
        let number = registry.passes;
        registry.open.insert(number, Arc::clone(&open));
        Ok(Pass { listed: self.clone(), number, open })
    }
}

impl Pass {
    pub(super) fn owner(&self) -> &Owner {
        &self.open.owner
    }

    /// Fails once the pass is withdrawn, and wakes the task when that happens.
    pub(super) fn check(&self, cx: &Context<'_>) -> Result<(), Error> {
        self.open.task.register(cx.waker());
        self.open.withdrawal.get().map_or(Ok(()), |why| Err(Error::new(ErrorCode::Unauthenticated, why)))
    }

    /// Waits until the pass is withdrawn, and returns why. Only one task may wait.
    pub async fn withdrawn(&self) -> Error {
        poll_fn(|cx| self.check(cx).err().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.listed.registry.lock().open.remove(&self.number);
    }
}
