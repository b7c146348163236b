//! The settings of the port that speaks SQS.

use std::path::PathBuf;

use super::Address;

/// The account that other local servers of SQS use too.
pub const SQS_ACCOUNT_DEFAULT: &str = "000000000000";

/// The port that speaks SQS.
#[derive(Clone, Debug, clap::Args)]
pub struct SqsArgs {
    /// Address on which to listen for clients of Amazon SQS; by default, none.
    #[arg(long, env = "TRINE_LISTEN_SQS", value_name = "ADDR")]
    pub listen_sqs: Option<Address>,
    /// The names that clients see.
    #[command(flatten)]
    pub names: SqsNames,
    /// The files that protect the port.
    #[command(flatten)]
    pub files: SqsFiles,
}

/// The parts of URLs and ARNs, which `trine up` takes too.
#[derive(Clone, Debug, clap::Args)]
pub struct SqsNames {
    /// Start of the URLs of SQS queues, for a proxy that changes the Host; by default, the address in each request.
    #[arg(long, env = "TRINE_SQS_URL", value_name = "URL", value_parser = parse_url)]
    pub sqs_url: Option<String>,
    /// Account in the URLs and ARNs of SQS queues.
    #[arg(long, env = "TRINE_SQS_ACCOUNT", value_name = "DIGITS", default_value = SQS_ACCOUNT_DEFAULT, value_parser = parse_account)]
    pub sqs_account: String,
}

/// The files that protect the port, which `trine up` takes too.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct SqsFiles {
    /// File with the access keys of SQS clients, which `trine access key` makes; it needs --access.
    #[arg(long, env = "TRINE_ACCESS_KEYS", value_name = "FILE", requires = "access")]
    pub access_keys: Option<PathBuf>,
    /// PEM file with a public certificate and its key, or a folder of certbot or cert-manager; the SQS port then
    /// requires TLS with it.
    #[arg(long, env = "TRINE_SQS_CERTIFICATE", value_name = "PATH")]
    pub sqs_certificate: Option<PathBuf>,
}

fn parse_url(text: &str) -> Result<String, String> {
    let is_base = |url: hyper::Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none();
    let url = Some(text.trim().trim_end_matches('/')).filter(|url| url.parse().is_ok_and(is_base));
    url.map(str::to_owned).ok_or_else(|| "expected a URL such as https://sqs.example".to_owned())
}

fn parse_account(text: &str) -> Result<String, String> {
    let account = Some(text.trim()).filter(|text| text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit()));
    account.map(str::to_owned).ok_or_else(|| "expected 12 digits".to_owned())
}
