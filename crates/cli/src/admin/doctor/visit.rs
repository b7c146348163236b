//! Asks the nodes for all that the rules need, directly or through one of them, and notes what it does not get.

use std::collections::BTreeMap;

use trine_diagnostics::{Answers, Check, Evidence, Finding, Measured, Severity, machines, owners, queues, workers};
use trine_protocol::client::Client;
use trine_protocol::{ErrorCode, Reason};
use trine_runtime::clock;

use super::DoctorArgs;
use crate::admin::nodes::{Asked, ask_each, examine};
use crate::terminal::Failure;

#[derive(Default)]
pub(super) struct Visit {
    pub(super) answers: Answers,
    pub(super) vitals: Measured,
    /// The number of queues that were looked at.
    pub(super) queues: usize,
    /// The worst first.
    pub(super) findings: Vec<Finding>,
    /// The losses that somebody has asked for, and notes on workers, open ports and clients. They change neither the verdict nor the exit code.
    pub(super) notes: Vec<String>,
}

impl Visit {
    pub(super) async fn make(args: &DoctorArgs) -> Result<Self, Failure> {
        let client = args.client.connect().await?;
        let mut asked = ask_each(&client, &args.client).await?;
        // Behind a load balancer, only the first connection is sure to lead to that node.
        asked.clients.entry(asked.first.node.clone()).or_insert_with(|| client.clone());
        asked.answers.entry(asked.first.node.clone()).or_insert_with(|| Ok(asked.first.clone()));
        let Asked { answers, clients, mut expiries, .. } = asked;
        let (mut vitals, mut more) = measure(&answers, &clients).await;
        let queues::Survey { queues, findings: of_queues, mut notes, .. } =
            queues::examine(&client, &answers, args.message_age.unwrap_or(queues::AGE_MS_DEFAULT)).await;
        more.extend(of_queues);
        let stalls = workers::examine(&client, &answers).await;
        more.extend(stalls.findings);
        // A key can be a secret, such as the id of a session, and a bundle goes to other people.
        more.extend(owners::examine(&client, &answers, args.bundle.is_none()).await);
        if args.bundle.is_some() {
            for refused in vitals.values_mut().flat_map(|vitals| vitals.clients.refused.values_mut()) {
                let name_at = refused.need.find(" '").unwrap_or(refused.need.len());
                refused.need.truncate(name_at);
            }
        }

        // A handshake shows the certificate of a node that gives no vitals.
        expiries.retain(|node, _| !vitals.contains_key(node));
        let own = args.client.tls()?.and_then(|tls| tls.certificates().own().map(|own| own.ends));
        expiries.extend(own.map(|ends| ("this client".to_owned(), ends)));
        let now = clock::wall_seconds();
        more.extend(expiries.iter().filter_map(|(owner, ends)| machines::certificate(owner, *ends, now)));

        let placement = &trine_diagnostics::placement::show(&client).await;
        let evidence = Evidence { placement, answers: &answers, vitals: &vitals, now, backup_age_ms: args.backup_age };
        let mut findings = trine_diagnostics::judge(&evidence, more);
        findings.retain(|finding| !args.skip.contains(&finding.check));
        if args.skip.contains(&Check::Losses) {
            notes.clear();
        }
        if !args.skip.contains(&Check::Workers) {
            notes.extend(stalls.notes);
        }
        notes.extend(trine_diagnostics::security::open_ports(&vitals));
        let on_clients = trine_diagnostics::clients::notes(&vitals, now).into_iter();
        notes.extend(on_clients.filter(|(check, _)| !args.skip.contains(check)).map(|(_, note)| note));
        Ok(Self { answers, vitals, queues, findings, notes })
    }

    pub(super) fn nodes(&self) -> usize {
        self.answers.values().flatten().count()
    }

    pub(super) fn links(&self) -> usize {
        self.vitals.values().map(|vitals| vitals.links.len()).sum()
    }
}

/// The vitals, and findings for the nodes that answer and give none. One node tells of all that it reaches.
async fn measure(answers: &Answers, clients: &BTreeMap<String, Client>) -> (Measured, Vec<Finding>) {
    let (mut vitals, mut failure) = (Measured::new(), None);
    for status in answers.values().flatten() {
        let Some(client) = clients.get(&status.node).filter(|_| !vitals.contains_key(&status.node)) else { continue };
        match examine(client).await {
            Ok(measured) => vitals.extend(measured),
            Err(error) => failure = Some(error),
        }
    }
    let mut missing = BTreeMap::<_, Vec<&str>>::new();
    for status in answers.values().flatten().filter(|status| !vitals.contains_key(&status.node)) {
        let cause = match &failure {
            Some(error) if error.code == ErrorCode::Forbidden => {
                (error.message.as_str(), "ask with the permission `node:metrics`")
            }
            Some(error) if error.reason() == Some(Reason::NeedsLevel) => (error.message.as_str(), "upgrade all nodes"),
            Some(error) => (error.message.as_str(), "ask again"),
            None => ("no answer within a second", "ask again"),
        };
        missing.entry(cause).or_default().push(&status.node);
    }
    let findings = missing.into_iter().map(|((why, advice), nodes)| {
        let text = format!("links, clock, disk, descriptors and backups of {} are unknown: {why}", nodes.join(", "));
        Check::Measurements.finds(Severity::Unchecked, text, advice)
    });
    (vitals, findings.collect())
}
