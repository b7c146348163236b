//! `trine cert`: makes the certificates of a cluster, and shows the identity in one.
//!
//! Each certificate is in one file together with its key and the CA's certificate, so there is one file to copy
//! and one to name. Only its owner can read the file.
//!
//! # Invariants
//! - No file is ever replaced: a lost key cannot be made again.
//! - No certificate outlives its CA.
//!
//! # Caveats
//! - The holder of the CA's file can make a node's certificate, and with it do everything.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use rcgen::{CertificateParams, DistinguishedName, DnType};
use tokio::io::AsyncWriteExt;
use tokio_rustls::rustls::pki_types::CertificateDer;
use trine_access::Rules;
use trine_primitives::ids::NodeId;
use trine_protocol::client::addresses;
use trine_protocol::tls::{Certificate, Certificates, Files, Name, Side, Tls, date};
use trine_runtime::clock;
use trine_storage::Draft;
use trine_tls::{Lists, Owner};

use crate::terminal::{Exit, Failure, print_prose};

pub(super) use authority::CertificateAuthority;
use sign::Signed;
pub(super) use sign::Subject;

mod authority;
mod browser;
mod sign;

/// How far a certificate is backdated, for machines whose clocks are behind.
const BEGINS_EARLIER: Duration = Duration::from_hours(1);
/// Longest wait for a node whose certificate is shown.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const DAY_SECONDS: u64 = 86_400;
/// Days for which a CA is valid.
pub(super) const CA_DAYS: u32 = 3_650;

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Makes the certificate authority (CA) of a cluster, which signs the certificates of nodes and clients.
    Authority {
        /// Name of the cluster: letters, digits and '-'.
        #[arg(long, default_value = "main", value_name = "NAME", value_parser = label)]
        cluster: String,
        /// Make the successor of the CA in this file. Certificates of both accept each other [default:
        /// authority.pem]
        #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "authority.pem", conflicts_with = "cluster")]
        next: Option<PathBuf>,
        /// File to write. Keep it off the nodes: its holder can make certificates [default: authority.pem, or next.pem
        /// with --next]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Days until the CA expires.
        #[arg(long, default_value_t = CA_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Makes the certificate of a node, with its key and the CA's certificate in the same file.
    Node {
        /// Name of the node, as in --node.
        name: NodeId,
        /// Host name or IP address under which clients reach its HTTP ports; may be repeated. localhost always works.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        signing: SigningArgs,
    },
    /// Makes the certificate of a client, in the same form.
    Client {
        /// Name of the client: letters, digits, '-', '_' and '.'.
        #[arg(value_parser = client_name)]
        name: String,
        #[command(flatten)]
        signing: SigningArgs,
    },
    /// Makes the CA's certificate for browsers, which is valid only for the cluster's hosts.
    Browser {
        /// A --host of a node's certificate; repeat it for all hosts of all nodes. localhost always works.
        #[arg(long = "host", value_name = "HOST", value_parser = host_or_wildcard)]
        hosts: Vec<String>,
        /// File of the CA, as `trine cert authority` writes it.
        #[arg(long, default_value = "authority.pem", value_name = "FILE")]
        authority: PathBuf,
        /// File to write. It has no key.
        #[arg(long, default_value = "browser.crt", value_name = "FILE")]
        out: PathBuf,
    },
    /// Shows whom a certificate names and until when, and says why a cluster would refuse it.
    Show {
        /// A file or directory with certificates, or HOST:PORT of a node.
        what: String,
        /// Certificates of the cluster that judges; by default, those in the file itself.
        #[arg(long, env = "TRINE_TLS_DIR", value_name = "PATH")]
        tls_dir: Option<PathBuf>,
        /// Access file of the cluster, for the keys that it revokes and the names that it lists.
        #[arg(long, env = "TRINE_ACCESS", value_name = "FILE")]
        access: Option<PathBuf>,
    },
}

/// How a certificate is signed, and where it goes.
#[derive(Debug, Args)]
pub(crate) struct SigningArgs {
    /// File of the CA, as `trine cert authority` writes it.
    #[arg(long, default_value = "authority.pem", value_name = "FILE")]
    authority: PathBuf,
    /// With a CA of --next: do not trust the one before it any more, in this certificate and in all later ones.
    #[arg(long)]
    drop_previous: bool,
    /// File to write; by default, NAME.pem.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Days until the certificate expires.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

impl CertCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Authority { cluster, next, out, days } => {
                let (text, cluster, file) = match next.as_deref().map(CertificateAuthority::read).transpose()? {
                    Some(previous) => (previous.next(days), previous.cluster, "next.pem"),
                    None => (CertificateAuthority::first(&cluster, days), cluster, "authority.pem"),
                };
                let out = out.unwrap_or_else(|| file.into());
                write(&out, &text.map_err(failed("cannot make the CA"))?)?;
                print_prose(&format!("{}: the CA of cluster {cluster}\n", out.display()))?;
            }
            Self::Node { name, hosts, signing } => print_prose(&signing.make(Subject::Node(name.as_str(), &hosts))?)?,
            Self::Client { name, signing } => print_prose(&signing.make(Subject::Client(&name))?)?,
            Self::Browser { hosts, authority, out } => {
                let ca = CertificateAuthority::read(&authority)?;
                write(&out, &ca.for_browsers(&hosts, None)?)?;
                let hosts = [hosts, vec!["localhost".to_owned()]].concat().join(", ");
                print_prose(&format!("{}: the CA of cluster {}, limited to {hosts}\n", out.display(), ca.cluster))?;
            }
            Self::Show { what, tls_dir, access } => {
                let rules = access.as_deref().map(Rules::read).transpose().map_err(failed("--access"))?;
                print_prose(&show(&what, tls_dir.as_deref(), &rules.unwrap_or_default().lists).await?)?;
            }
        }
        Ok(Exit::Done)
    }
}

/// Makes the missing certificates of a cluster on this machine: `authority.pem`, `client.pem`, and one for each node.
/// They expire with the CA.
///
/// # Errors
/// If a certificate cannot be made or written.
pub(crate) fn make_missing<'a>(directory: &Path, nodes: impl Iterator<Item = &'a str>) -> Result<(), Failure> {
    let signer = directory.join("authority.pem");
    if !signer.exists() {
        write(&signer, &CertificateAuthority::first("main", CA_DAYS).map_err(failed("cannot make the CA"))?)?;
    }
    let signing = |out: &Path| SigningArgs {
        authority: signer.clone(),
        drop_previous: false,
        out: Some(out.into()),
        days: CA_DAYS,
    };
    let client = directory.join("client.pem");
    if !client.exists() {
        signing(&client).make(Subject::Client("client"))?;
    }
    for node in nodes {
        let file = directory.join(format!("{node}.pem"));
        if !file.exists() {
            signing(&file).make(Subject::Node(node, &[]))?;
        }
    }
    Ok(())
}

impl SigningArgs {
    /// Makes a certificate with a new key, and writes it. Returns the report to print.
    fn make(self, subject: Subject<'_>) -> Result<String, Failure> {
        let mut ca = CertificateAuthority::read(&self.authority)?;
        let drops_previous = self.drop_previous && !ca.previous.is_empty();
        if drops_previous {
            ca.previous.clear();
        }
        let Signed { text, key, ends } = ca.sign(subject, None, self.days)?;
        let name = subject.name();
        let out = self.out.unwrap_or_else(|| format!("{name}.pem").into());
        write(&out, &text)?;
        if drops_previous {
            forget_previous(&self.authority, &ca)?;
        }
        Ok(format!("{}: {name} of cluster {}, until {}\nkey {key}\n", out.display(), ca.cluster, date(ends)))
    }
}

/// Removes the previous CA from a CA's file. A later renewal would otherwise trust that CA again,
/// and with it a stolen key.
fn forget_previous(path: &Path, ca: &CertificateAuthority) -> Result<(), Failure> {
    let what = format!("cannot take the previous CA out of {}", path.display());
    let path = fs::canonicalize(path).map_err(failed(&what))?;
    let text = ca.certificate.clone() + &ca.issuer.key().serialize_pem();
    let draft = Draft::write_private(&path, 0o600, text.as_bytes()).map_err(failed(&what))?;
    draft.replace(&path).map(drop).map_err(failed(&what))
}

/// The time `days` from now, in seconds since 1970.
fn in_days(days: u32) -> u64 {
    clock::wall_seconds() + u64::from(days) * DAY_SECONDS
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn set_dates(params: &mut CertificateParams, ends: u64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(clock::wall_seconds()).saturating_sub(BEGINS_EARLIER);
    params.not_after = epoch + Duration::from_secs(ends);
}

/// Writes a new file that only its user can read.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let what = format!("cannot write {}", path.display());
    let unwritable = failed(&what);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(&unwritable)?;
    file.write_all(text.as_bytes()).map_err(|error| {
        // A partial file would block the next attempt.
        drop(fs::remove_file(path));
        unwritable(error)
    })
}

/// Describes the certificate in the file or at the address `what`. `judging` has the certificates to verify it with.
async fn show(what: &str, judging: Option<&Path>, lists: &Lists) -> Result<String, Failure> {
    let judge = judging.map(Tls::read).transpose().map_err(Failure::failed)?;
    let path = Path::new(what);
    if path.exists() {
        let shown = Files::read(path).and_then(|files| files.certificates()).map_err(Failure::failed)?;
        if shown.chain().is_empty() {
            let line = format!("{what} has the certificate of a CA alone, which names no node or client");
            return Err(Failure::refused(line));
        }
        shown.connector().map_err(Failure::refused)?;
        let judge = judge.as_ref().map_or(&shown, Tls::certificates);
        let of_node = shown.own().is_some_and(|own| matches!(own.name, Name::Node(_)));
        if of_node {
            lists.judge(judge, shown.chain(), Side::Listens).map_err(Failure::refused)?;
        }
        return describe(lists, judge, shown.chain(), Side::Connects).map_err(Failure::refused);
    }
    let Some(judge) = judge else {
        let line =
            format!("there is no file {what}. To show the certificate of a node there, give your own with --tls-dir");
        return Err(Failure::usage(line));
    };
    let unreachable = |why: &dyn Display| Failure::new(Exit::NotDone, format!("{what}: {why}"));
    let asked = async { judge.handshake(addresses::connect(what).await?).await };
    let stream = tokio::time::timeout(ANSWER_MAX, asked).await.map_err(|_| unreachable(&"no answer in time"))?;
    let mut stream = stream.map_err(|error| unreachable(&error))?;
    // Otherwise the node warns of a broken connection.
    drop(stream.shutdown().await);
    judge.judge(&stream, clock::wall_seconds()).map_err(Failure::refused)?;
    let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
    describe(lists, judge.certificates(), shown, Side::Listens).map_err(Failure::refused)
}

/// The lines about a chain, or why it is refused.
fn describe(lists: &Lists, judge: &Certificates, chain: &[CertificateDer<'_>], side: Side) -> Result<String, String> {
    let Owner { title, key, .. } = lists.judge(judge, chain, side)?;
    let (ends, own) = (judge.ends(chain, side, clock::wall_seconds()), Certificate::read(&chain[0])?.ends);
    let mut lines = format!("{title}, until {}\nkey {key}\n", date(ends));
    if ends < own {
        lines += &format!("a CA in its chain ends then; the certificate itself ends on {}\n", date(own));
    }
    Ok(lines)
}

pub(super) fn failed<E: Display>(what: &str) -> impl Fn(E) -> Failure {
    move |error: E| Failure::failed(format!("{what}: {error}"))
}

/// Parses one part of a DNS name.
pub(super) fn label(text: &str) -> Result<String, String> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    match (1..=63).contains(&text.len()) && text.bytes().all(allowed) && !text.starts_with('-') && !text.ends_with('-')
    {
        true => Ok(text.to_owned()),
        false => Err(format!("'{text}' is not a name: expected 1 to 63 of a-z, 0-9 and '-'")),
    }
}

/// The usual spelling of a host, so that two spellings do not become two nodes.
pub(super) fn host_name(text: &str) -> Result<String, String> {
    let name = text.trim_end_matches('.').to_ascii_lowercase();
    let ends_in_a_number = name.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
    let is_dns_name = name.len() <= 253 && !ends_in_a_number && name.split('.').all(|part| label(part).is_ok());
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if is_dns_name => Ok(name),
        _ => Err("expected the DNS name or IP address at which others reach the machine, without a port".to_owned()),
    }
}

fn host_or_wildcard(text: &str) -> Result<String, String> {
    match text.strip_prefix("*.") {
        Some(domain) => host_name(domain).map(|domain| format!("*.{domain}")),
        None => host_name(text),
    }
}

fn client_name(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase().replace('_', "a").split('.').all(|part| label(part).is_ok()) {
        true => Ok(text.to_owned()),
        false => Err("expected parts of 1 to 63 letters, digits, '_' and inner '-', with '.' between them".to_owned()),
    }
}
