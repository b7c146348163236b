//! Refuses to make a topic the target of a transfer, which only a queue can be.
//!
//! The target is usually in another group, so only the node can check this before the command. The check is there to
//! report the mistake early. If it misses one, because a group does not answer or two commands race, the messages wait
//! at their source with an error.

use std::time::Duration;

use futures_util::future::join_all;
use trine_gateway::CallOptions;
use trine_protocol::queue::{ReadTransfer, Setting, ShowTopic};
use trine_protocol::{Error, ErrorCode, Request, Response, Rpc};
use trine_queue::transfers::{ask_is_target, is_target};

use super::Router;

/// A group that is down delays the commands of other groups by at most this time.
const CHECK_MAX: Duration = Duration::from_millis(500);

/// The queue to which a request directs messages.
fn target_of(request: &Request) -> Option<&str> {
    let target = match request {
        Request::Amend(amend) => amend.settings.iter().rev().find_map(|setting| match setting {
            Setting::DeadTo(target) => Some(target),
            _ => None,
        })?,
        Request::StartMove(start) => &start.to,
        Request::StartMoveByCause(filtered) => &filtered.start.to,
        Request::StartMoveBySource(filtered) => &filtered.start.to,
        // A listener makes up the name of its queue, and renews its subscription often.
        Request::SubscribeQueue(subscribe) if !subscribe.temporary => &subscribe.queue,
        _ => return None,
    };
    (!target.is_empty()).then_some(target)
}

/// Whether a request has to go through [`Router::check_target_and_execute`].
pub(super) fn needs_check(request: &Request) -> bool {
    matches!(request, Request::DeclareTopic(_)) || target_of(request).is_some()
}

impl Router {
    pub(super) async fn check_target_and_execute(
        &self,
        request: Request,
        options: CallOptions,
    ) -> Result<Response, Error> {
        if let Some(why) = self.find_conflict(&request).await {
            return Err(Error::new(ErrorCode::InvalidArgument, why));
        }
        self.execute(request, options).await
    }

    async fn find_conflict(&self, request: &Request) -> Option<String> {
        if let Request::DeclareTopic(declare) = request {
            let name = &declare.topic;
            let is_conflict = !self.is_topic(name).await && self.is_target(name).await;
            return is_conflict.then(|| {
                format!("'{name}' is a subscribed queue or a dead-letter queue: give the topic another name")
            });
        }
        let target = target_of(request)?;
        self.is_topic(target)
            .await
            .then(|| format!("'{target}' is a topic, and messages move only to queues: name a queue"))
    }

    async fn is_topic(&self, name: &str) -> bool {
        self.execute(ShowTopic::new(name).into(), CallOptions::within(CHECK_MAX)).await.is_ok()
    }

    async fn is_target(&self, name: &str) -> bool {
        let ask = |group| self.execute(ask_is_target(group, name).into(), CallOptions::within(CHECK_MAX));
        let responses = join_all((0..self.groups.len() as u32).map(ask)).await;
        responses.into_iter().flatten().filter_map(ReadTransfer::answer).any(|answer| is_target(&answer))
    }
}
