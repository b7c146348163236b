//! Rules for workers that take too many deliveries for a script.

use trine_primitives::ids::At;
use trine_protocol::queue::{
    BACK_OFF_DEFAULT, BackOff, DECLINES_FREE_MS, DeadReason, Decline, Dequeue, Enqueue, EnqueueOptions, Extend,
    MessageState, Nack, Receipt, StepChange, StepFailure, UpdateSteps,
};

use crate::{Answer, Command, Rules, State};

const TASK_WITH_DEFAULTS: &str = r#"{"task":"pay","sent_with_default":"both"}"#;

struct Queue {
    state: State,
    at: At,
}

impl Queue {
    fn with(count: usize, body: &'static str) -> Self {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let mut queue = Self { state: State::default(), at };
        for _ in 0..count {
            queue.apply(&Command::Enqueue(Enqueue { queue: "q".into(), body: body.into(), ..Enqueue::default() }));
        }
        queue
    }

    fn apply(&mut self, command: &Command) -> Answer {
        self.at.index += 1;
        self.state.expire(self.at.log_ms, self.at.elapsed_ms);
        self.state.apply(self.at, command).unwrap()
    }

    fn take(&mut self, consumer: &str) -> Option<Receipt> {
        let dequeue = Dequeue { queue: "q".into(), consumer: consumer.into(), ..Dequeue::default() };
        let Answer::Delivered(messages) = self.apply(&Command::Dequeue(dequeue)) else { panic!("another answer") };
        messages.first().map(|message| Receipt { id: message.id, token: message.token })
    }

    /// Lets a consumer decline all that it gets, and returns how many that were.
    fn decline_all(&mut self, consumer: &str, reason: impl Fn(u64) -> String) -> usize {
        let mut count = 0;
        while let Some(receipt) = self.take(consumer) {
            self.apply(&Command::Decline(Decline::new("q", receipt, reason(receipt.id))));
            count += 1;
            assert!(count <= 1_000, "{consumer} gets its declined messages again");
        }
        count
    }

    fn is(&self, state: MessageState) -> bool {
        self.state.engine.store.queue_of(1).has(state, 1)
    }
}

#[test]
fn a_further_old_worker_declines_one_job_and_not_the_backlog() {
    let mut queue = Queue::with(200, "new");
    let declines = ["ann", "bob", "cat"].map(|old| queue.decline_all(old, |_| "unknown task".into()));
    assert_eq!(declines, [200, 1, 1]);
    assert_eq!(std::iter::from_fn(|| queue.take("new")).count(), 200);
}

#[test]
fn a_reason_for_each_job_still_leaves_all_to_the_new_worker() {
    let mut queue = Queue::with(250, "new");
    for old in 0..12 {
        queue.decline_all(&format!("old{old}"), |id| format!("worker {old} cannot run job {id}"));
        queue.state.check_invariants();
        let isolation = &queue.state.engine.store.queue_of(1).features.as_ref().unwrap().isolation;
        assert!(isolation.hidden_aside().count() <= 129);
    }
    assert_eq!(std::iter::from_fn(|| queue.take("new")).count(), 250);
}

#[test]
fn several_decliners_do_not_shorten_the_day_of_free_declines() {
    let mut queue = Queue::with(1, "misspelt");
    while !queue.is(MessageState::Dead) {
        queue.at.log_ms = queue.state.engine.store.hidden.next_due_ms().unwrap_or(0);
        queue.decline_all("ann", |_| "unknown task".into());
        queue.decline_all("bob", |_| "no such task".into());
    }
    // The last ten declines count, and are a minute apart.
    assert_eq!((queue.at.log_ms - DECLINES_FREE_MS) / 60_000, 9);
}

#[test]
fn a_task_has_its_default_retries_with_any_consumer() {
    let attempts = |body: &'static str, nack: Option<Nack>| {
        let mut queue = Queue::with(1, body);
        for attempt in 0..20 {
            queue.at.log_ms += 600_000;
            let Some(receipt) = queue.take("ann") else {
                assert_eq!(queue.state.engine.store.dead_letter(1).reason, DeadReason::MaxDeliveries);
                return Some(attempt);
            };
            if let Some(nack) = &nack {
                let reject = nack.reject && attempt == 9;
                queue.apply(&Command::Nack(Nack { queue: "q".into(), receipt, reject, ..nack.clone() }));
                assert_eq!(queue.is(MessageState::Ready), !body.contains("sent_with"), "whether it has no back-off");
            }
        }
        None
    };
    let with_delay = Nack { delay_ms: Some(1), ..Nack::default() };
    assert_eq!(attempts(TASK_WITH_DEFAULTS, Some(Nack::default())), Some(10));
    assert_eq!(attempts(TASK_WITH_DEFAULTS, None), Some(10), "timeouts");
    assert_eq!(attempts(TASK_WITH_DEFAULTS, Some(Nack { reject: true, ..with_delay.clone() })), Some(10));
    assert_eq!(attempts(TASK_WITH_DEFAULTS, Some(with_delay)), Some(10));
    assert_eq!(attempts(r#"{"task":"pay","sent_with_default":"back_off"}"#, Some(Nack::default())), None);
    assert_eq!(attempts(r#"{"task":"pay"}"#, Some(Nack::default())), None);
}

#[test]
fn only_defaults_that_nobody_chose_leave_a_message() {
    let stored = |level, mark: &str, (max_deliveries, back_off)| {
        let mut queue = Queue::with(0, "");
        queue.state.set_rules(Rules::at(level));
        let body = format!(r#"{{"task":"pay","sent_with_default":"{mark}"}}"#).into();
        let options = Some(Box::new(EnqueueOptions { max_deliveries, back_off, ..EnqueueOptions::default() }));
        queue.apply(&Command::Enqueue(Enqueue { queue: "q".into(), body, options, ..Enqueue::default() }));
        assert_eq!(queue.state.engine.store.retries_as_sent(1), (max_deliveries, back_off), "for a copy");
        let attributes = queue.state.engine.store.attributes.get(&1);
        attributes.map(|attributes| (attributes.max_deliveries, attributes.details().back_off))
    };
    let (defaults, others) = ((10, Some(BACK_OFF_DEFAULT)), (3, Some(BackOff::None)));
    assert_eq!(stored(6, "both", defaults), None);
    assert_eq!(stored(6, "attempts", defaults), Some((0, Some(BACK_OFF_DEFAULT))));
    assert_eq!(stored(6, "back_off", defaults), Some((10, None)));
    assert_eq!(stored(6, "both", others), Some(others));
    assert_eq!(stored(5, "both", defaults), Some(defaults));
}

#[test]
fn a_worker_lifts_the_default_limit_also_for_later_timeouts() {
    let mut queue = Queue::with(1, TASK_WITH_DEFAULTS);
    let receipt = queue.take("ann").unwrap();
    queue.apply(&Command::UpdateSteps(UpdateSteps::new("q", receipt, StepChange::LiftDefaultLimit)));
    for _ in 0..20 {
        queue.at.log_ms += 600_000;
        assert!(queue.take("ann").is_some());
    }
}

#[test]
fn a_decliner_finds_its_own_job_behind_any_number_of_declined_ones() {
    let mut queue = Queue::with(600, "new");
    for receipt in Vec::from_iter(std::iter::from_fn(|| queue.take("old"))) {
        queue.apply(&Command::Decline(Decline::new("q", receipt, "unknown task")));
    }
    queue.apply(&Command::Enqueue(Enqueue { queue: "q".into(), ..Enqueue::default() }));
    let own = queue.at.index;
    assert_eq!(queue.take("old").map(|receipt| receipt.id), Some(own));
}

#[test]
fn a_long_job_with_endless_attempts_keeps_no_other_away_for_ever() {
    let mut queue = Queue::with(2, "raw");
    for _ in 0..9 {
        assert!(queue.take("ann").is_some() && queue.take("bob").is_some());
        queue.at.log_ms += 30_000;
    }
    let receipt = queue.take("ann").unwrap();
    for _ in 0..3 {
        assert_eq!(queue.take("ann"), None);
        queue.at.log_ms += 20_000;
        queue.apply(&Command::Extend(Extend { queue: "q".into(), receipt, visibility_ms: 0 }));
    }
    assert!(queue.take("ann").is_some());
}

#[test]
fn a_consumer_is_told_of_the_default_limit_with_the_last_attempt() {
    let mut queue = Queue::with(1, TASK_WITH_DEFAULTS);
    let limits = [(); 10].map(|()| {
        queue.at.log_ms += 600_000;
        let dequeue = Dequeue { queue: "q".into(), ..Dequeue::default() };
        let Answer::Delivered(messages) = queue.apply(&Command::Dequeue(dequeue)) else { panic!("another answer") };
        messages[0].terms.as_ref().unwrap().max_deliveries
    });
    assert_eq!(limits, [0, 0, 0, 0, 0, 0, 0, 0, 0, 10]);
}

#[test]
fn the_step_of_a_plain_consumer_has_the_default_back_off() {
    let mut queue = Queue::with(1, TASK_WITH_DEFAULTS);
    let receipt = queue.take("ann").unwrap();
    let fail = UpdateSteps::new("q", receipt, StepChange::Fail(StepFailure::new("ship", "no carrier")));
    let answer = queue.apply(&Command::UpdateSteps(fail)).into_response();
    let Some(trine_protocol::Response::UpdateSteps(history)) = answer else { panic!("{answer:?}") };
    assert!(history.steps[0].step.left_ms > 0, "{history:?}");
}
