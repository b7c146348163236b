//! What every action has: the way to the cluster, the client's permissions, and the forms of URLs and ARNs.

use std::sync::Mutex;

use trine_gateway::inquiry::ClientPermissions;
use trine_protocol::needs::{Action, Need};
use trine_protocol::operations::{Call, ask};
use trine_protocol::{Error, Rpc};
use trine_replica::claim::Won;
use trine_runtime::clock;

use super::Endpoint;
use super::fault::{Fault, Kind};
use super::input::{Input, missing};
use super::queue::{is_name, no_queue};
use super::seeds::Seeds;

type Permit<'a> = dyn Fn(&[Need<'_>]) -> Result<(), Error> + Sync + 'a;

/// The circumstances of one request.
pub(super) struct Context<'a> {
    pub(super) endpoint: &'a Endpoint,
    /// The node, with the permissions of the client.
    pub(super) node: &'a dyn Call,
    /// The node with all permissions, to read the settings of a queue for a client that may only send or take.
    pub(super) unchecked: &'a dyn Call,
    pub(super) permit: &'a Permit<'a>,
    pub(super) permissions: ClientPermissions,
    pub(super) seeds: &'a Seeds,
    pub(super) groups: u32,
    /// The start of every queue's URL.
    pub(super) base: String,
    pub(super) region: &'a str,
    /// The path of the request, which may name its queue.
    pub(super) path: &'a str,
    /// The header `X-Amzn-Trace-Id`.
    pub(super) trace: Option<&'a str>,
    /// After this instant of the monotonic clock, a step that has failed is not tried again.
    pub(super) until_us: u64,
    /// The deliveries in the answer.
    pub(super) won: Mutex<Option<Won>>,
}

impl<'a> Context<'a> {
    /// Executes a command with the permissions of the client.
    pub(super) async fn ask<R: Rpc>(&self, request: R) -> Result<R::Answer, Error> {
        ask(self.node, request).await
    }

    pub(super) fn has_time(&self) -> bool {
        clock::mono_us() < self.until_us
    }

    /// Whether a permission allows this. Unlike [`Self::permitted`], it records no refusal.
    pub(super) fn may(&self, action: Action, queue: &str) -> bool {
        self.permissions.granted.as_ref().is_none_or(|granted| {
            let mut granted = granted.iter().filter(|permission| permission.action == action);
            granted.any(|permission| {
                permission.name == queue || (permission.is_prefix && queue.starts_with(&permission.name))
            })
        })
    }

    /// The name, if a queue can have it and the client may do this there.
    pub(super) fn permitted<'n>(&self, action: Action, name: &'n str) -> Result<&'n str, Fault> {
        if !is_name(name) {
            return Err(no_queue(name));
        }
        (self.permit)(&[Need::On(action, name)])?;
        Ok(name)
    }

    /// The name of the queue that the request is about, if the client may do this there.
    pub(super) fn name<'n>(&'n self, input: Input<'n>, action: Action) -> Result<&'n str, Fault> {
        let url = input.text("QueueUrl")?.unwrap_or(self.path).trim_end_matches('/');
        let name = url.rsplit('/').next().filter(|name| !name.is_empty());
        self.permitted(action, name.ok_or_else(|| missing("QueueUrl"))?)
    }

    /// Whether the request goes to the URL of a queue.
    pub(super) fn is_at_queue(&self) -> bool {
        let mut segments = self.path.rsplit('/');
        segments.next().is_some_and(is_name) && segments.next() == Some(&self.endpoint.account)
    }

    pub(super) fn url(&self, queue: &str) -> String {
        format!("{}/{}/{queue}", self.base, self.endpoint.account)
    }

    pub(super) fn arn(&self, queue: &str) -> String {
        format!("arn:aws:sqs:{}:{}:{queue}", self.region, self.endpoint.account)
    }
}

/// The queue that an ARN names. Region and account separate no queues.
pub(super) fn queue_of_arn<'a>(parameter: &str, arn: &'a str) -> Result<&'a str, Fault> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sqs", _, _, name] if is_name(name) => Ok(name),
        _ => Err(Kind::InvalidValue.of(format!("{parameter} has to be like arn:aws:sqs:REGION:ACCOUNT:QUEUE"))),
    }
}
