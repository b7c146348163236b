//! The operator's access file, of which each node gets a copy. It is meant to be edited, so it is only appended to.

use trine_access::{Digest, Rules, new_token};

use super::render::fill;
use super::{Folder, Plan};
use crate::admin::cert::failed;
use crate::terminal::Failure;

const FILE: &str = "operator/access.toml";
const TOKEN: &str = "operator/console.token";
/// An application has an identity for each of these roles.
pub(super) const ROLES: [&str; 2] = ["producer", "worker"];

pub(super) fn identity(application: &str, role: &str) -> String {
    format!("{application}-{role}")
}

/// Creates the file, or adds the identities of new applications. Returns its text.
pub(super) fn update(folder: &mut Folder, before: Option<&Plan>, plan: &Plan) -> Result<String, Failure> {
    let mut text = match folder.read_text(FILE)? {
        Some(text) if !text.trim().is_empty() => text,
        _ if before.is_some() => return Err(folder.missing(FILE, "it may have edits. Each node's folder has a copy")),
        _ => {
            let token = folder.create(TOKEN, &(new_token().map_err(failed("no random numbers"))? + "\n"))?;
            let digest = Digest::of(token.trim().as_bytes()).to_string();
            fill(include_str!("templates/access.toml"), &[("TOKEN", &digest)])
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
    folder.replace(FILE, &text)?;
    Ok(text)
}
