//! `trine doctor`: gathers what the nodes know, and prints what [`trine_diagnostics`] makes of it.
//!
//! [`visit`] asks the nodes, and [`bundle`] writes the file for support. The command only reads.
//!
//! # Invariants
//! - All requests are probes, so a visit with few permissions causes no finding in the next one.
//! - A check that lacks its facts is a finding, so that the exit code 0 never hides one.
//!
//! # Caveats
//! - A visit sees one moment, so an election or a restart that is under way counts as a problem.

mod bundle;
mod visit;

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use trine_diagnostics::{Check, Finding, Severity};
use trine_protocol::operations::probe;
use trine_text::duration;
use trine_text::printable::escaped;

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print};

use visit::Visit;

const EXIT_CODES: &str = "Exit codes:
  0  no finding
  7  warnings, or something could not be checked
  5  a problem: something fails now, or is about to";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct DoctorArgs {
    /// Also write a file for support, without secrets and bodies; by default trine-doctor-TIME.json. With -, print only that file.
    #[arg(long, value_name = "FILE")]
    bundle: Option<Option<PathBuf>>,
    /// Leave out the findings of these checks.
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    skip: Vec<Check>,
    /// The wait from which a ready message is old; by default 15m.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    message_age: Option<u64>,
    /// The age from which the last backup is old; by default two of its intervals and 10m, or 26h without an interval.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    backup_age: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: DoctorArgs) -> Result<Exit, Failure> {
    let visit = match Box::pin(probe(Visit::make(&args))).await {
        // Scripts and support get this finding in the same form as any other, whatever `--skip` says.
        Err(Failure { exit: Exit::NotDone | Exit::Unknown, line }) => {
            let advice = "check `--endpoints` and the network, and start the nodes";
            let finding = Check::Nodes.finds(Severity::Problem, format!("no node answers: {line}"), advice);
            Visit { findings: vec![finding], ..Visit::default() }
        }
        other => other?,
    };
    let worst = visit.findings.first().map(|finding| finding.severity);
    let mut object = json!({
        "verdict": worst.map_or("healthy", Severity::name),
        "cluster_id": visit.answers.values().flatten().next().map(|status| format!("{:016x}", status.cluster_id)),
        "checked": { "nodes": visit.nodes(), "links": visit.links(), "queues": visit.queues },
        "skipped": args.skip,
        "findings": visit.findings,
        "notes": visit.notes,
    });
    let exit = match worst {
        None => Exit::Done,
        Some(Severity::Problem) => Exit::NotDone,
        Some(Severity::Warning | Severity::Unchecked) => Exit::Incomplete,
    };
    if args.bundle == Some(Some("-".into())) {
        return print(format!("{:#}\n", bundle::with_evidence(object, &visit)).as_bytes()).map(|()| exit);
    }
    let notes = visit.notes.iter().map(|note| format!("note: {}\n\n", escaped(note)));
    let mut text = visit.findings.iter().map(paragraph).chain(notes).collect::<String>() + &summary(&visit);
    let written =
        args.bundle.map(|path| bundle::write(path, &bundle::with_evidence(object.clone(), &visit))).transpose();
    if let Ok(Some(path)) = &written {
        text += &format!("\nwrote {}", escaped(path));
        object["bundle"] = path.as_str().into();
    }
    args.client.answer_lines(text, &object)?;
    written?;
    Ok(exit)
}

fn paragraph(Finding { severity, check, text, advice }: &Finding) -> String {
    format!("{} [{}]: {}\n  do: {}\n\n", severity.name(), check.name(), escaped(text), escaped(advice))
}

fn summary(visit: &Visit) -> String {
    let counted = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let has_access_file = visit.answers.values().flatten().any(|status| !status.security.access_digest.is_empty());
    format!(
        "checked {}, {} and {}{}: {}",
        counted(visit.nodes(), "node"),
        counted(visit.links(), "link"),
        counted(visit.queues, "queue"),
        if has_access_file { " that this client may look at" } else { "" },
        if visit.findings.is_empty() { "no finding".to_owned() } else { counted(visit.findings.len(), "finding") }
    )
}
