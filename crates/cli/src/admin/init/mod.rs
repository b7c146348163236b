//! `trine init`: writes a folder for each machine of a secured cluster, and one for its operator.
//!
//! The flags change the [`plan`], which the operator's folder keeps. [`render`] then derives every file from the plan,
//! so a first run and a later one do the same. [`folder`] decides whether a file may be written.
//!
//! # Invariants
//! - No host is contacted, and no name is resolved.
//! - No key and no edit is ever overwritten. A renewed certificate has its old key.
//! - A file that has gone missing is named when it is written again, and `install` puts no such file over an edited one.
//! - The CA's key and the key that decrypts backups are only in the operator's folder.
//! - Repeating a run that was interrupted completes it.

mod access;
mod folder;
mod plan;
mod render;
mod restore;

use std::path::PathBuf;

use age::secrecy::ExposeSecret;
use clap::Args;
use serde_json::json;
use trine_settings::MEMBERS_MAX;
use trine_text::printable::escaped;

use super::cert::{CA_DAYS, CertificateAuthority, failed};
use crate::terminal::{Exit, Failure, print, print_error, print_json};

use folder::Folder;
use plan::{Host, Plan};

const AUTHORITY: &str = "operator/authority.pem";
const BROWSER: &str = "operator/browser.crt";
const BACKUP_KEY: &str = "operator/backup.key";

const EXAMPLES: &str = "Examples:
  trine init --host db1.example,a --host db2.example,b --host db3.example,c --app shop
  trine init --host db4.example,a     # add a node
  trine init --app billing            # add an application
  trine init --alias trine.example    # add a host name to the nodes' certificates
  trine init --renew                  # renew all certificates";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct InitArgs {
    /// Name or IP address of a node's machine, and its zone; repeat it for each node.
    #[arg(long = "host", value_name = "HOST[,ZONE]")]
    hosts: Vec<Host>,
    /// Another name or IP address at which HTTPS clients reach the nodes, such as that of a load balancer. It enters the
    /// certificate of every node. May be repeated.
    #[arg(long = "alias", value_name = "HOST", value_parser = plan::alias)]
    aliases: Vec<String>,
    /// Take an --alias out of the certificates; may be repeated.
    #[arg(long, value_name = "HOST", value_parser = plan::alias)]
    drop_alias: Vec<String>,
    /// Name of an application. Its queues, locks and keys begin with this name and a dot. May be repeated.
    #[arg(long = "app", value_name = "NAME", value_parser = plan::application_name)]
    applications: Vec<String>,
    /// Command with which systemd starts that application's worker in /srv/NAME; by default, 'trine-worker app:t'.
    #[arg(long, value_name = "COMMAND", requires = "applications", value_parser = plan::worker_command)]
    worker: Option<String>,
    /// Most nodes that you expect the cluster to have; by default, those of the first run. This decides the number of
    /// groups, which is final.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=MEMBERS_MAX as i64))]
    max_nodes: Option<u8>,
    /// Leave this node out of all lists of addresses, after `trine cluster remove`; may be repeated.
    #[arg(long, value_name = "NODE")]
    forget: Vec<String>,
    /// Renew the certificates of all nodes and clients. They keep their keys.
    #[arg(long)]
    renew: bool,
    /// Replace the console's token. A node refuses the old one once it is deployed.
    #[arg(long)]
    new_token: bool,
    /// Days until new and renewed certificates expire.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Make the nodes' folders those of a new cluster, with the data of this backup: a file, or a directory for its
    /// newest one.
    #[arg(long, value_name = "BACKUP")]
    restore: Option<PathBuf>,
    /// Directory for the folders.
    #[arg(long, default_value = "trine-cluster", value_name = "DIR")]
    out: PathBuf,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &InitArgs) -> Result<Exit, Failure> {
    super::keep_from_others();
    if !args.out.exists() {
        // Wrong flags must not leave a directory behind.
        Plan::first(args)?;
    }
    let mut folder = Folder::open(&args.out)?;
    let before = Plan::read(&folder)?;
    let mut plan = match &before {
        Some(before) => before.clone().changed(args)?,
        None => Plan::first(args)?,
    };
    if before.is_none() {
        plan.backup_recipient = make_keys(&mut folder)?;
    }
    if !folder.path(AUTHORITY).exists() {
        return Err(folder.missing(AUTHORITY, "the nodes trust no other CA"));
    }
    let authority = CertificateAuthority::read(&folder.path(AUTHORITY))?;
    if folder.read_text("operator/ca.crt")?.is_some_and(|trusted| !authority.continues(&trusted)) {
        let remedy = "put the right one back, or delete ca.crt if the nodes already trust this one";
        return Err(Failure::refused(format!("{AUTHORITY} is not the CA of operator/ca.crt: {remedy}")));
    }
    let access = access::update(&mut folder, args, before.as_ref(), &plan)?;
    if let Some(backup) = &args.restore {
        restore::run(&folder, &mut plan, backup)?;
        // The old cluster may still run, and the operator may decide to keep it.
        before.iter().try_for_each(|before| before.save_copy(&mut folder))?;
    }
    plan.save(&mut folder)?;
    // Only after the plan: a journal without one looks as if the plan were lost.
    access::record_token(&mut folder)?;
    let mut warnings = plan.weaknesses();
    warnings.extend(authority.early_end(args.days));
    let rendered = render::Renderer { args, plan: &plan, authority, folder: &mut folder, warnings: &mut warnings }
        .write_all(&access);
    // Also after a failure, because the next run will find these files.
    warn_of_lost(&folder);
    rendered?;
    warn(&folder, &plan, &access, warnings)?;
    report(args, &folder, before.as_ref(), &plan)
}

fn warn_of_lost(folder: &Folder) {
    // Nothing is lost with a copy of another file.
    let is_copy = |file: &&str| file.ends_with("/access.toml") || file.ends_with("/ca.crt");
    let (keys, settings): (Vec<&str>, Vec<&str>) =
        folder.lost.iter().map(String::as_str).filter(|file| !is_copy(file)).partition(|file| file.ends_with(".pem"));
    if !settings.is_empty() {
        print_error(&format!(
            "warning: missing, and written again with the defaults: {}. If you had edited one, copy it back from its machine",
            settings.join(", ")
        ));
    }
    if !keys.is_empty() {
        print_error(&format!(
            "warning: missing, and written again with a new key: {}. An old key is valid until you revoke it",
            keys.join(", ")
        ));
    }
}

fn warn(folder: &Folder, plan: &Plan, access: &str, mut warnings: Vec<String>) -> Result<(), Failure> {
    for copy in plan.nodes.iter().map(|node| format!("{}/access.toml", node.name)) {
        if folder.read_text(&copy)?.as_deref() != Some(access) {
            warnings.push(format!("{copy} is only a copy: move its edit to operator/access.toml, and delete it"));
        }
    }
    if !folder.path(BACKUP_KEY).exists() {
        warnings.push(format!("{BACKUP_KEY} is not here, and no backup can be restored without it"));
    }
    if !folder.path(access::TOKEN).exists() {
        warnings.push(format!("{} is not here: put it back, or replace it with --new-token", access::TOKEN));
    }
    warnings.iter().for_each(|warning| print_error(&format!("warning: {warning}")));
    Ok(())
}

/// Makes the CA and the key for backups, unless they exist. Returns the public key for backups.
#[expect(deprecated, reason = "every version of the program `age` reads X25519 keys")]
fn make_keys(folder: &mut Folder) -> Result<String, Failure> {
    let authority = CertificateAuthority::first("main", CA_DAYS).map_err(failed("cannot make the CA"))?;
    folder.create(AUTHORITY, &authority)?;
    let new_key = age::x25519::Identity::generate().to_string();
    let file = folder.create(BACKUP_KEY, &format!("{}\n", new_key.expose_secret()))?;
    let key = file.lines().find_map(|line| line.trim().parse::<age::x25519::Identity>().ok());
    let key = key.ok_or_else(|| Failure::failed(format!("{BACKUP_KEY}: expected a line AGE-SECRET-KEY-1...")))?;
    Ok(key.to_public().to_string())
}

fn report(args: &InitArgs, folder: &Folder, before: Option<&Plan>, plan: &Plan) -> Result<Exit, Failure> {
    let out = args.out.display().to_string();
    let steps = next_steps(args, folder, before, plan);
    let Plan { cluster_id, groups, .. } = plan;
    if args.json {
        let Folder { written, conflicts, .. } = folder;
        print_json(
            &json!({ "cluster_id": cluster_id, "groups": groups, "written": written, "conflicts": conflicts, "next": steps }),
        )?;
    } else {
        let mut lines = vec![format!("{out}: cluster {cluster_id}; files written: {}", folder.written.len())];
        if before.is_none() {
            lines.push(format!(
                "It has {groups} groups, enough for {groups} nodes. This is final from the first start on."
            ));
            lines.push(format!(
                "Keep a safe copy of all of {out}: only it has your edits, and the keys of the CA and the backups."
            ));
        }
        for name in &args.applications {
            lines.push(format!("The names of {name}'s queues, locks and keys must begin with '{name}.'."));
        }
        if !steps.is_empty() {
            lines.extend([String::new(), "Next:".to_owned()]);
            lines.extend(steps.iter().map(|step| format!("  {step}")));
        }
        lines.iter().try_for_each(|line| print(format!("{}\n", escaped(line)).as_bytes()))?;
    }
    for file in &folder.conflicts {
        print_error(&format!(
            "{out}/{file} was edited, and is unchanged: take what you need from {file}.new, and delete that"
        ));
    }
    Ok(if folder.conflicts.is_empty() { Exit::Done } else { Exit::Incomplete })
}

/// The commands that put this run's changes into effect.
fn next_steps(args: &InitArgs, folder: &Folder, before: Option<&Plan>, plan: &Plan) -> Vec<String> {
    let out = crate::terminal::shell_word(&args.out.display().to_string());
    // A restore changes no file of a client, but each has to restart.
    let restores = args.restore.is_some();
    let deploy = |name: &str, host: &str| {
        (restores || folder.has_changed(name)).then(|| format!("{out}/operator/deploy {name} {host}"))
    };
    let mut steps = Vec::from_iter(
        restores.then(|| "# on every node: stop trine.service, and move /var/lib/trine away".to_owned()),
    );
    steps.extend(plan.nodes.iter().filter_map(|node| deploy(&node.name, &node.host)));
    if folder.written.contains("operator/env") {
        steps.push(format!(". {out}/operator/env"));
    }
    let is_new = |name: &str| before.is_some_and(|before| before.nodes.iter().all(|old| old.name != name));
    for node in plan.nodes.iter().filter(|node| node.joins && is_new(&node.name)) {
        steps.push(format!("trine cluster add {} --promote", node.address(plan::CLIENT_PORT)));
    }
    for name in plan.applications.keys() {
        steps.extend(["WORKER_HOST", "WEB_HOST producer"].into_iter().filter_map(|host| deploy(name, host)));
    }
    steps.extend(["backup", "prometheus"].into_iter().filter_map(|name| deploy(name, "HOST")));
    if !steps.is_empty() {
        steps.push("trine doctor".to_owned());
    }
    if before.is_some() && folder.written.contains(BROWSER) {
        steps.push(format!("# in each browser: remove this cluster's authority, and import {out}/{BROWSER}"));
    }
    steps
}
