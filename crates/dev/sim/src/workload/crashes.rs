//! Workers that often crash with several jobs in hand, and that each know only some tasks.
//!
//! They share one queue of `jobs`, so its limits, keys and operator apply to them too.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::{Ack, AckWhich, Decline, Dequeue, Enqueue, EnqueueOptions, Submit};

use super::{Drawn, Workload, name, one_of, sometimes};

const GROUP: GroupId = GroupId(0);
/// A job's id decides its task.
const TASKS: u64 = 5;
/// In the first half of each such period, every worker crashes. In the second, the suspects recover.
const PERIOD_US: u64 = 2_500_000;

impl Workload {
    pub(super) fn next_crashing_request(&mut self, random: &mut Random, now_us: u64, client: usize) -> Drawn {
        let is_crashing = now_us % PERIOD_US < PERIOD_US / 2;
        let running = &mut self.clients[client].running;
        if is_crashing {
            running.clear();
        }
        if !running.is_empty() && random.chance(600) {
            let (group, queue, delivery) = running.remove(0);
            let task = delivery.id % TASKS;
            if task == client as u64 % 2 {
                return (group, Decline::new(queue, delivery.receipt(), format!("unknown task {task}")).into());
            }
            let which = AckWhich::Receipt { id: delivery.id, token: delivery.token };
            return (group, Ack { queue, which, if_token: None }.into());
        }

        let queue = name('v', GROUP, 1);
        if random.chance(if is_crashing { 500 } else { 100 }) {
            let key = one_of(random, &["", "", "", "", "k0"]);
            let options =
                EnqueueOptions { key, max_deliveries: *random.pick(&[4, 9, 9, 9, 9, 9]), ..EnqueueOptions::default() };
            let enqueue = Enqueue { queue, body: self.value(random), options: Some(Box::new(options)), if_token: None };
            return (GROUP, Submit::new(enqueue).into());
        }
        let visibility_ms = if is_crashing { 300 } else { 1_000 };
        let wait_ms = sometimes(random, 100, 100, 1_500) as u32;
        (
            GROUP,
            Dequeue { queue, visibility_ms, count_max: 8, wait_ms, consumer: format!("c{client}"), holds_back_from: 0 }
                .into(),
        )
    }
}
