//! The common parts of all client subcommands: the addresses of the nodes, reading a value, and printing an answer.

use std::io::{ErrorKind, IsTerminal, Read};
use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser, ValueParser};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::net::TcpStream;
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::limits::{DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, VALUE_BYTES_MAX};
use trine_protocol::tls::Tls;
use trine_protocol::{Error, ErrorCode};
use trine_settings::Secret;
use trine_text::duration;
use trine_text::printable::escaped;

use super::prompt::is_typed;
use super::url::Url;
use super::{Exit, Failure, print_answer, print_data, print_error};

/// The addresses that `trine up` uses, so that no argument is needed with it.
const ENDPOINTS_DEFAULT: &str = "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103";
/// How long a connection may take before the command checks whether anything listens, and the timeout of that check.
const PROBE: Duration = Duration::from_millis(200);

// Arguments of every client subcommand.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClientArgs {
    /// Client addresses of the nodes, as HOST:PORT or a trine:// URL; cache commands use the first that is healthy.
    #[arg(long, env = "TRINE_ENDPOINTS", hide_env_values = true, value_delimiter = ',', default_value = ENDPOINTS_DEFAULT)]
    endpoints: Vec<String>,
    /// Milliseconds to wait for an answer.
    #[arg(
        long,
        env = "TRINE_DEADLINE_MS",
        default_value_t = DEADLINE_MS_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(DEADLINE_MS_MAX))
    )]
    deadline_ms: u32,
    /// The same with a unit, such as 5s.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(1..=DEADLINE_MS_MAX.into()))]
    deadline: Option<u32>,
    /// Secret of the cluster; better given in a file or in the environment, because other users can see command lines.
    #[arg(long, env = "TRINE_CREDENTIALS", hide_env_values = true, value_name = "SECRET")]
    credentials: Option<Secret>,
    /// File with the secret of the cluster.
    #[arg(long, env = "TRINE_CREDENTIALS_FILE", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// The secret of either option, read once and on demand, because the file may be a pipe.
    #[arg(skip)]
    secret: OnceLock<Secret>,
    /// TLS: file or directory with this client's certificate and the cluster's CA, or with the CA alone.
    #[arg(long, env = "TRINE_TLS_DIR", value_name = "PATH")]
    tls_dir: Option<PathBuf>,
    /// The contents of those files.
    #[arg(skip)]
    tls: OnceLock<Tls>,
    /// Print JSON, one object per line.
    #[arg(long)]
    pub(crate) json: bool,
}

/// How to connect to some nodes.
#[derive(Clone, Debug)]
pub(crate) struct Way {
    pub(crate) config: ClientConfig,
    tls: Option<Tls>,
}

impl Way {
    pub(crate) async fn connect(self) -> Result<Client, Error> {
        match self.tls {
            Some(tls) => Client::connect_with_tls(self.config, tls).await,
            None => Client::connect(self.config).await,
        }
    }

    /// Connects, and asks for the status of the node that answers.
    pub(crate) async fn meet(self) -> Result<(Client, NodeStatus), Error> {
        let client = self.connect().await?;
        let status = client.status().await?;
        Ok((client, status))
    }
}

impl ClientArgs {
    /// The addresses of the nodes.
    pub(crate) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        static PREFIX_NOTE: Once = Once::new();
        let url = self.url()?;
        if url.has_prefix {
            PREFIX_NOTE
                .call_once(|| print_error("the prefix and number of the URL do not apply here: names are as typed"));
        }
        Ok(if url.endpoints.is_empty() {
            ENDPOINTS_DEFAULT.split(',').map(Into::into).collect()
        } else {
            url.endpoints
        })
    }

    /// What `--endpoints` says. Plain addresses are like a URL without a token or options.
    fn url(&self) -> Result<Url, Failure> {
        let text = self.endpoints.join(",");
        if text.contains("://") {
            return Url::parse(&text).map_err(Failure::usage);
        }
        Ok(Url { endpoints: self.endpoints.clone(), ..Url::default() })
    }

    /// How to connect to these endpoints.
    ///
    /// # Errors
    /// If the file with the secret or the certificates cannot be read.
    pub(crate) fn way(&self, endpoints: Vec<String>) -> Result<Way, Failure> {
        let mut config = ClientConfig::new(endpoints);
        config.name = format!("trine-cli-{}", std::process::id());
        config.deadline = Duration::from_millis(self.deadline.unwrap_or(self.deadline_ms).into());
        config.credentials = self.secret()?.map(Secret::to_bytes).unwrap_or_default();
        Ok(Way { config, tls: self.tls()? })
    }

    /// The same arguments, which read their files again: certificates and tokens are exchanged while a command runs.
    /// What came from a pipe is kept.
    pub(crate) fn renewed(&self) -> Self {
        let is_stored = |path: &Option<PathBuf>| path.as_ref().is_some_and(|path| path.is_file() || path.is_dir());
        let mut renewed = self.clone();
        let url = self.url().unwrap_or_default();
        if is_stored(&self.credentials_file) || is_stored(&url.credentials_file) {
            renewed.secret.take();
        }
        if is_stored(&self.tls_dir) || is_stored(&url.tls_dir) {
            renewed.tls.take();
        }
        renewed
    }

    pub(crate) fn tls(&self) -> Result<Option<Tls>, Failure> {
        let in_url = self.url()?.tls_dir;
        if in_url.is_some() && self.tls_dir.is_some() && in_url != self.tls_dir {
            return Err(Failure::usage("the URL and --tls-dir or its variable name different paths: leave one out"));
        }
        let Some(path) = in_url.as_ref().or(self.tls_dir.as_ref()) else { return Ok(None) };
        if self.tls.get().is_none() {
            let tls = Tls::read(path).map_err(|why| Failure::failed(format!("--tls-dir {why}")))?;
            let _ = self.tls.set(tls);
        }
        Ok(self.tls.get().cloned())
    }

    fn secret(&self) -> Result<Option<&Secret>, Failure> {
        if self.secret.get().is_none() {
            let url = self.url()?;
            let is_in_url = url.credentials.is_some() || url.credentials_file.is_some();
            let is_given = self.credentials.as_ref().is_some_and(|secret| !secret.to_bytes().is_empty());
            if is_in_url && (is_given || self.credentials_file.is_some()) {
                return Err(Failure::usage(
                    "the URL has credentials, and so has an option or a variable: leave one out",
                ));
            }
            let given = url.credentials.or_else(|| self.credentials.clone());
            let file = url.credentials_file.as_deref().or(self.credentials_file.as_deref());
            Secret::check_once("--credentials", given.as_ref(), file).map_err(Failure::usage)?;
            let secret = Secret::given_or_in_file("--credentials", given, file).map_err(Failure::failed)?;
            let _ = self.secret.set(secret.unwrap_or_default());
        }
        Ok(self.secret.get())
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        self.connect_to(&self.endpoints()?).await
    }

    /// Connects. A script waits for the nodes until its deadline, because it may have just started them. A typed
    /// command with the default deadline fails early if nothing listens.
    pub(crate) async fn connect_to(&self, endpoints: &[String]) -> Result<Client, Failure> {
        Ok(self.connect_by(self.way(endpoints.to_vec())?).await?)
    }

    /// The same, with the node's own error.
    pub(crate) async fn connect_by(&self, way: Way) -> Result<Client, Error> {
        let endpoints = &way.config.endpoints.clone();
        let is_impatient = is_typed() && self.deadline.is_none() && self.deadline_ms == DEADLINE_MS_DEFAULT;
        let early = async {
            tokio::time::sleep(PROBE).await;
            nothing_listens(endpoints).await
        };
        tokio::select! {
            connected = way.connect() => match connected {
                Err(error) if error.code == ErrorCode::Unreachable && nothing_listens(endpoints).await => {}
                other => return other,
            },
            true = early, if is_impatient => {}
        }
        let line = format!(
            "no node listens at {}. `trine up` starts a cluster on this machine, and --endpoints names another one. \
             A node that is starting listens once it has loaded its data",
            endpoints.join(", ")
        );
        Err(Error::new(ErrorCode::Unreachable, line))
    }

    /// Prints the text as one line, whatever the names in it contain, or the object with `--json`.
    pub(crate) fn answer(&self, text: impl AsRef<str>, json: &Value) -> Result<Exit, Failure> {
        self.answer_lines(escaped(text.as_ref()), json)
    }

    /// The same for several lines. The caller escapes the line breaks in names.
    pub(crate) fn answer_lines(&self, text: impl AsRef<str>, json: &Value) -> Result<Exit, Failure> {
        print_answer(self.json, text.as_ref(), json)
    }

    /// The same for a value or for names, which a pipe gets exactly.
    pub(crate) fn answer_data(&self, data: impl AsRef<[u8]>, json: &Value) -> Result<Exit, Failure> {
        let line = if self.json { format!("{json}\n").into_bytes() } else { [data.as_ref(), b"\n"].concat() };
        print_data(&line, self.json).map(|_| Exit::Done)
    }
}

/// Whether every endpoint refuses connections.
async fn nothing_listens(endpoints: &[String]) -> bool {
    let tried = tokio::time::timeout(PROBE, join_all(endpoints.iter().map(TcpStream::connect))).await;
    let is_refused = |result: &std::io::Result<_>| matches!(result, Err(e) if e.kind() == ErrorKind::ConnectionRefused);
    tried.is_ok_and(|results| results.iter().all(is_refused))
}

/// The value from the command line, or else all of standard input. `-` stands for standard input too, if something is
/// piped in; otherwise `-` is an ordinary value, because a script may pass arbitrary values.
pub(crate) fn value_or_input(value: Option<String>) -> Result<Bytes, Failure> {
    match value {
        None => input(),
        Some(value) if value == "-" && !std::io::stdin().is_terminal() => {
            Ok(Some(input()?).filter(|piped| !piped.is_empty()).unwrap_or_else(|| value.into()))
        }
        Some(value) => Ok(value.into()),
    }
}

/// All of standard input.
fn input() -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    // One byte over the limit is enough to notice that the value is too large.
    let read = std::io::stdin().lock().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(Failure::refused(format!("the value on standard input is larger than {VALUE_BYTES_MAX} bytes")));
    }
    Ok(Bytes::from(bytes))
}

/// Adds bytes to a JSON object: as a string if they are UTF-8, otherwise as base64 under `NAME_base64`.
pub(crate) fn with_text(mut object: Value, name: &str, bytes: &[u8]) -> Value {
    use base64::Engine;
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = base64::engine::general_purpose::STANDARD.encode(bytes).into(),
    }
    object
}

/// Appends the members of one JSON object to another.
pub(crate) fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(members), Value::Object(more)) = (&mut object, more) {
        members.extend(more);
    }
    object
}

/// The parser of an option that takes one of these words. It also accepts them as tables and JSON spell them, such as
/// `in flight` and `in_flight` for `in-flight`.
pub(crate) fn one_of<T: Copy + Send + Sync + 'static>(choices: &[(&'static str, T)]) -> ValueParser {
    let spellings =
        |word: &'static str| PossibleValue::new(word).aliases([word.replace('-', "_"), word.replace('-', " ")]);
    let words = PossibleValuesParser::new(choices.iter().map(|(word, _)| spellings(word)));
    let choices = choices.to_vec();
    let find = move |given: String| {
        let choice = choices.iter().find(|(word, _)| spellings(word).matches(&given, false));
        choice.map(|(_, value)| *value).ok_or("unknown")
    };
    words.try_map(find).into()
}
