//! `trine access`: checks access files, makes tokens and keys, tests an identity's permissions, and lists refusals.
//!
//! Only `refusals` needs a node, so the others work before a file is in use.

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::json;
use trine_access::{Digest, Key, Keys, Permission, Rules, missing, new_token, refusal};
use trine_protocol::cluster::{ListRefusals, RefusalView};
use trine_protocol::operations::ask;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;

use super::status::duration;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout, output, print, print_error, print_json, print_prose, shown};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum AccessCommand {
    /// Checks an access file, as a node does before it takes it.
    Check {
        /// The file.
        file: PathBuf,
        /// The file of the access keys, to check it too.
        #[arg(long, value_name = "FILE")]
        access_keys: Option<PathBuf>,
    },
    /// Answers whether an identity may do something, without doing it. The exit code is 4 if it may not.
    Test {
        /// Name of the identity; 'anyone' for clients that do not authenticate.
        identity: String,
        /// The action to test, as in the file, such as 'queue:take orders'.
        permission: String,
        /// The access file.
        #[arg(long, env = "TRINE_ACCESS", value_name = "FILE")]
        access: PathBuf,
    },
    /// Makes a new token for an identity, and prints it once, with the lines for the access file.
    Token {
        /// Name of the identity.
        identity: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Makes a new access key for clients of SQS, and prints its line for the file of --access-keys: the identity, the
    /// key id and the secret.
    Key {
        /// Name of the identity.
        identity: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Shows what each node has refused lately. While a file only observes, it shows what the node would have refused.
    Refusals {
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl AccessCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Check { file, access_keys } => {
                let rules = Rules::read(&file).map_err(Failure::failed)?;
                rules.doubts().iter().for_each(|doubt| print_error(&format!("warning: {doubt}")));
                let count = rules.identities.len();
                print_prose(&format!("{}: fine, {count} identities, {}\n", file.display(), rules.digest))?;
                access_keys.map_or(Ok(Exit::Done), |file| check_keys(&file, &rules))
            }
            Self::Test { identity, permission, access } => {
                let rules = Rules::read(&access).map_err(Failure::failed)?;
                let asked: Permission = permission.parse().map_err(Failure::usage)?;
                if identity != "anyone" && !rules.identities.contains_key(&identity) {
                    let line = format!("{} has no identity '{identity}', so it has no permissions", access.display());
                    return Err(Failure::refused(line));
                }
                let permissions = rules.permissions(&identity);
                if let Some(need) = missing(permissions, &asked.needs()) {
                    return Err(Failure::refused(refusal(&identity, permissions, &need)));
                }
                print_prose(&format!("'{}' may {}\n", shown(&identity), shown(&asked.to_string())))?;
                Ok(Exit::Done)
            }
            Self::Token { identity, json } => token(&identity, json),
            Self::Key { identity, json } => key(identity, json),
            Self::Refusals { client } => refusals(&client).await,
        }
    }
}

fn token(identity: &str, json: bool) -> Result<Exit, Failure> {
    // The file's parser decides which names are allowed.
    let lines = |digest: &Digest| format!("[identity.{}]\ntokens = [\"{digest}\"]\n", json!(identity));
    Rules::parse(&lines(&Digest::of(b""))).map_err(Failure::usage)?;
    let token = new_token().map_err(no_randomness)?;
    let digest = Digest::of(token.as_bytes());
    if json {
        print_json(&json!({ "identity": identity, "token": token, "digest": digest.to_string() }))?;
    } else {
        // On separate streams, so that the token alone can go into a file.
        print(format!("{token}\n").as_bytes())?;
        let advice = "For the access file. If it has this identity already, only add the digest to its tokens:";
        output::print_aside(format!("\n{advice}\n"));
        trine_telemetry::log_lines::print(lines(&digest));
    }
    Ok(Exit::Done)
}

fn no_randomness(error: getrandom::Error) -> Failure {
    Failure::failed(format!("no random numbers: {error}"))
}

fn key(identity: String, json: bool) -> Result<Exit, Failure> {
    Key::check_identity(&identity).map_err(Failure::usage)?;
    let Key { identity, id, secret } = Key::new(identity).map_err(no_randomness)?;
    if json {
        print_json(&json!({ "identity": identity, "key_id": id, "secret": secret.reveal() }))?;
    } else {
        print(format!("{identity} {id} {}\n", secret.reveal()).as_bytes())?;
        let advice = "The line is for the file of --access-keys on every node. Its last two words are the client's \
                      AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.";
        output::print_aside(format!("\n{advice}\n"));
    }
    Ok(Exit::Done)
}

fn check_keys(file: &std::path::Path, rules: &Rules) -> Result<Exit, Failure> {
    let keys = Keys::read(file).map_err(Failure::failed)?;
    for key in keys.0.values().filter(|key| rules.permissions(&key.identity).is_empty()) {
        print_error(&format!("warning: the identity of the key {} has no permissions", key.id));
    }
    print_prose(&format!("{}: fine, {} keys, {}\n", file.display(), keys.0.len(), keys.digest()))?;
    Ok(Exit::Done)
}

/// Asks every node. The exit code is 7 if one of them does not answer.
async fn refusals(args: &ClientArgs) -> Result<Exit, Failure> {
    let first = args.connect().await?.status().await?;
    let mut rows = vec![["node", "ago", "identity", "may not", "times", ""].map(String::from).to_vec()];
    let mut exit = Exit::Done;
    for (node, reached) in crate::admin::nodes::reach(args, &first).await? {
        let listed = async { Ok::<_, Error>(ask(&reached?.0, ListRefusals {}).await?.refusals) }.await;
        let listed = listed.unwrap_or_else(|error| {
            let what = if error.code == ErrorCode::Forbidden { "refused" } else { "did not answer" };
            print_error(&format!("{node} {what}: {error}"));
            exit = Exit::Incomplete;
            Vec::new()
        });
        for RefusalView { at_ms, identity, need, times, refused } in listed {
            if args.json {
                let object = json!({
                    "node": node, "at_ms": at_ms, "identity": identity, "need": need, "times": times, "refused": refused,
                });
                print_json(&object)?;
            }
            let ago = duration(clock::wall_ms().saturating_sub(at_ms));
            let observed = if refused { "" } else { "observed" };
            rows.push(vec![node.clone(), ago, identity, need, times.to_string(), observed.to_owned()]);
        }
    }
    if !args.json {
        print(layout::table(&rows).as_bytes())?;
    }
    Ok(exit)
}
