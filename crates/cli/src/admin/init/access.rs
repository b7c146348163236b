//! The operator's access file, of which each node gets a copy. It is meant to be edited, so it is only appended to,
//! except for the digest of the console's token.

use trine_access::{Digest, Rules, new_token};

use super::render::fill;
use super::{Folder, InitArgs, Plan};
use crate::admin::cert::failed;
use crate::terminal::Failure;

const FILE: &str = "operator/access.toml";
pub(super) const TOKEN: &str = "operator/console.token";
/// An application has an identity for each of these roles.
pub(super) const ROLES: [&str; 2] = ["producer", "worker"];

pub(super) fn identity(application: &str, role: &str) -> String {
    format!("{application}-{role}")
}

/// Creates the file, or adds the identities of new applications. Returns its text.
pub(super) fn update(
    folder: &mut Folder,
    args: &InitArgs,
    before: Option<&Plan>,
    plan: &Plan,
) -> Result<String, Failure> {
    let mut text = match folder.read_text(FILE)? {
        Some(text) if !text.trim().is_empty() => text,
        _ if before.is_some() => return Err(folder.missing(FILE, "it may have edits. Each node's folder has a copy")),
        _ => {
            let token = folder.create(TOKEN, &token_file()?)?;
            fill(include_str!("templates/access.toml"), &[("TOKEN", &digest_of(&token))])
        }
    };
    let path = folder.path(FILE).display().to_string();
    let known = Rules::parse(&text).map_err(failed(&path))?.identities;
    // The identity of an older application is absent only if the operator has removed it.
    let is_new = |name: &&String| before.is_none_or(|before| !before.applications.contains_key(*name));
    for application in plan.applications.keys().filter(is_new) {
        for role in ROLES {
            let identity = identity(application, role);
            if !known.contains_key(&identity) {
                text += &format!("\n[identity.{identity}]\nroles = [\"{role} {application}.*\"]\n");
            }
        }
    }
    Rules::parse(&text).map_err(failed(&format!("cannot add to {path}")))?;
    if args.new_token && before.is_some() {
        text = replace_token(folder, &text)?;
    }
    folder.replace(FILE, &text)?;
    Ok(text)
}

/// Enters the token's digest into the journal, so that the token can be replaced even if its file is lost.
pub(super) fn record_token(folder: &mut Folder) -> Result<(), Failure> {
    folder.read_text(TOKEN)?.map_or(Ok(()), |token| folder.record(TOKEN, token.trim()))
}

fn token_file() -> Result<String, Failure> {
    Ok(new_token().map_err(failed("no random numbers"))? + "\n")
}

fn digest_of(token_file: &str) -> String {
    Digest::of(token_file.trim().as_bytes()).to_string()
}

/// Writes a new token. Returns the text of the access file with its digest in place of the old one.
fn replace_token(folder: &mut Folder, text: &str) -> Result<String, Failure> {
    record_token(folder)?;
    let is_in_use =
        |digest: &&String| text.lines().filter_map(|line| line.split('#').next()).any(|line| line.contains(*digest));
    // After an interrupted run, the access file has an earlier token than the last.
    let Some(old) = folder.versions(TOKEN).iter().rfind(is_in_use).cloned() else {
        return Err(Failure::refused(format!(
            "{FILE} does not list the token of {TOKEN}: save the output of `trine access token operator` in that file, \
             and put the line that it prints under [identity.operator] in place of the old token's"
        )));
    };
    let token = token_file()?;
    folder.record(TOKEN, &token)?;
    folder.replace(TOKEN, &token)?;
    Ok(text.replace(&old, &digest_of(&token)))
}
