//! Explains topics, and the jobs that are on their way to other queues.

use trine_protocol::limits::CAUSES_MAX;
use trine_protocol::queue::{FurtherCause, SubscriptionLine, filter_warning};
use trine_protocol::small_code::SharedSort;
use trine_protocol::words::counted;

use super::{Explainer, cause};

fn messages_wait(count: u64) -> String {
    counted(count, "message waits", "messages wait")
}

impl Explainer<'_> {
    pub(super) fn topic_causes(self) -> Vec<FurtherCause> {
        let topics = &self.jobs.topics;
        let mut causes = self.backlog_causes();
        if let adopted @ 1.. = topics.adopted(&self.queue.name) {
            let messages = counted(adopted, "adopted message", "adopted messages");
            let sentence = format!("it keeps {messages} for new subscriptions");
            causes.push(cause("Topic", sentence));
        }
        let warning = topics.of_topic(&self.queue.name).find_map(|(_, it)| filter_warning(&it.filters));
        causes.extend(warning.map(|warning| cause("Topic", warning)));
        causes
    }

    /// The queues for which a topic holds messages, the blocked ones first, and then by falling backlog.
    fn backlog_causes(self) -> Vec<FurtherCause> {
        let mut subscriptions = self.jobs.topics.subscription_lines(&self.queue.name, self.now.log_ms);
        if subscriptions.is_empty() {
            let verb = if self.jobs.topics.is_adopting(&self.queue.name) {
                "adopts"
            } else if self.store.refuses_unrouted(&self.queue.name) {
                "refuses"
            } else {
                "drops"
            };
            return vec![cause("Topic", format!("it is a topic without subscriptions, so it {verb} every message"))];
        }
        let count = counted(subscriptions.len() as u64, "subscription", "subscriptions");
        subscriptions.retain(|subscription| subscription.backlog > 0);
        if subscriptions.is_empty() {
            return vec![cause("Topic", format!("it is a topic with {count}, and no message waits"))];
        }
        subscriptions
            .shared_sort_by_key(|subscription| (subscription.error.is_empty(), u64::MAX - subscription.backlog));
        let describe = |SubscriptionLine { queue, backlog, error, .. }| {
            let colon = if String::is_empty(&error) { "" } else { ": " };
            cause("Topic", format!("{} for queue '{queue}'{colon}{error}", messages_wait(backlog)))
        };
        subscriptions.into_iter().take(CAUSES_MAX).map(describe).collect()
    }

    pub(super) fn transit_remarks(self) -> impl Iterator<Item = FurtherCause> {
        let batches = self.jobs.streams.batches().filter(move |(_, batch)| *batch.of.queue == *self.queue.name);
        batches.take(CAUSES_MAX).map(|(_, batch)| {
            cause(
                "Moving",
                format!("{} for an answer from queue '{}'", messages_wait(batch.ids.len() as u64), batch.to),
            )
        })
    }
}
