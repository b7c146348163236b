//! Every limit of the wire protocol, with its reason and the error for exceeding it.
//!
//! A node announces the limits that a client can run into in its [`crate::handshake::Welcome`], so that a client of
//! another version stays within them.

macro_rules! limits {
    ($($name:ident: $unit:ty = $value:expr, $meaning:literal;)*) => {
        $(#[doc = $meaning] pub const $name: $unit = $value;)*

        /// Every limit: name, value and meaning. A test compares the contract's table with it.
        pub const ALL: &[(&str, u64, &str)] = &[$((stringify!($name), $value as u64, $meaning)),*];
    };
}

limits! {
    FRAME_BYTES_MAX: usize = 4 * 1024 * 1024, "Bytes of a frame after its length field; above it `FrameTooLarge`, and the connection is closed. Has room for the largest value, an append batch of 1 MiB or a snapshot chunk, each with its headers.";
    HANDSHAKE_BYTES_MAX: usize = 16 * 1024, "Bytes of the first frame in either direction after its length field; above it `FrameTooLarge`, and the connection is closed. Small, because the sender is not yet known.";
    CREDENTIALS_BYTES_MAX: usize = 4096, "Bytes of the credentials in a hello; above it `TooLarge`, and the connection is closed. Has room for a signed token.";
    VALUE_BYTES_MAX: usize = 1024 * 1024, "Bytes of a queue body or a cache value; above it `TooLarge`. The same as in NATS: a log entry must fit a batch.";
    KEY_BYTES_MAX: usize = 1024, "Bytes of a cache key; above it `TooLarge`.";
    CONTENT_TYPE_BYTES_MAX: usize = 127, "Bytes of a cache value's content type; above it `TooLarge`.";
    TTL_MS_MAX: u64 = 315_360_000_000, "Longest time to live of a cache key or a fence in milliseconds, ten years; above it `InvalidArgument`.";
    FILL_MS_MAX: u32 = 300_000, "Longest fill lease of a cache key in milliseconds; above it `InvalidArgument`.";
    MULTI_MAX: usize = 256, "Keys of one multi-get or multi-put; above it `InvalidArgument`.";
    MULTI_BYTES_MAX: usize = 2 * 1024 * 1024, "Bytes of all values in the answer to a multi-get or in a multi-put. A multi-put above it gets `TooLarge`, and so does each key of a multi-get whose value no longer fits. Half a frame.";
    KEYS_MAX: usize = 1_000, "Keys in one answer to a listing.";
    TRANSITIONS_MAX: usize = 20, "State changes of a key in one explanation.";
    COPY_LEASE_MS: u32 = 400, "Longest lease of a client's copies in milliseconds, and so the longest time that a write waits for a silent client. Less than half of a node's bus lease, which must cover it.";
    COPIES_MAX: usize = 16_384, "Copies per connection and group that a node keeps track of. Beyond it a client still gets the value, but may not keep it.";
    NAME_BYTES_MAX: usize = 512, "Bytes of the name of a queue, lock or client; above it `TooLarge`.";
    LEASE_MS_MAX: u32 = 86_400_000, "Longest lease of a lock in milliseconds, one day as in the REST contract; above it `InvalidArgument`.";
    WAIT_MS_FOREVER: u32 = u32::MAX, "The `wait_ms` of an acquire that waits without a limit.";
    LOCKS_TOGETHER_MAX: usize = 64, "Locks in one acquire, release or renewal; above it `InvalidArgument`.";
    PERMITS_MAX: u32 = 1_000_000, "Permits of a semaphore; above it `InvalidArgument`.";
    LOCK_DELAY_MS_MAX: u32 = 60_000, "Longest delay of a lock after its holder's lease has expired, in milliseconds; above it `InvalidArgument`.";
    PLACE_MS_MAX: u32 = 10_000, "Longest time for which a place in a lock's line stays reserved, in milliseconds; above it `InvalidArgument`.";
    NOTE_BYTES_MAX: usize = 1024, "Bytes of a holder's note; above it `TooLarge`.";
    LEFT_BYTES_MAX: usize = 1024, "Bytes that a holder leaves for the next one; above it `TooLarge`.";
    SESSION_MS_MIN: u32 = 1_000, "Shortest timeout of a session without commands in milliseconds; below it `InvalidArgument`.";
    SESSION_MS_MAX: u32 = 600_000, "Longest timeout of a session without commands in milliseconds; above it `InvalidArgument`.";
    HOLDERS_SHOWN_MAX: usize = 64, "Holders in one explanation.";
    WAITERS_SHOWN_MAX: usize = 64, "Waiters in one explanation.";
    LOCKS_SHOWN_MAX: usize = 1_000, "Locks in one answer to a listing.";
    FENCES_LISTED_MAX: usize = 1_000, "Fences in one answer to a listing.";
    VISIBILITY_MS_MAX: u32 = 43_200_000, "Longest visibility timeout in milliseconds, 12 hours; above it `InvalidArgument`.";
    VISIBILITY_MS_DEFAULT: u32 = 30_000, "Visibility timeout in milliseconds if the request gives none.";
    BATCH_MAX: u32 = 256, "Messages in one dequeue or batch, and receipts in one command; above it `InvalidArgument`.";
    ENQUEUE_BATCH_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX / 2, "Bytes of all bodies and headers in one batch of messages; above it `TooLarge`. A batch is one log entry. Has room for a mebibyte of headers in base64.";
    DEQUEUE_BYTES_MAX: usize = 2 * 1024 * 1024, "Bytes of all bodies in one answer to a dequeue; messages beyond it stay in the queue. Half a frame, so that the answer also fits a frame when one node forwards it to another.";
    PRIORITY_MAX: u8 = 31, "Highest priority of a message; above it `InvalidArgument`.";
    ORDER_KEY_BYTES_MAX: usize = 128, "Bytes of the key that keeps messages in order; above it `TooLarge`.";
    TENANT_BYTES_MAX: usize = 64, "Bytes of a tenant's name; above it `TooLarge`.";
    TASK_BYTES_MAX: usize = 200, "Bytes of the name of a task. A body with a longer one counts as calling no task.";
    HEADERS_MAX: usize = 64, "Headers of a message; above it `InvalidArgument`.";
    HEADERS_BYTES_MAX: usize = 4096, "Bytes of all names and values of a message's headers; above it `TooLarge`. The headers of a full answer fit into a frame beside its bodies. A message of a batch may have more, which then count like its body.";
    DEDUP_ID_BYTES_MAX: usize = 128, "Bytes of a message's deduplication id; above it `TooLarge`.";
    CONSUMER_BYTES_MAX: usize = 64, "Bytes of a consumer's name; above it `TooLarge`. Sixty-four of them share a record on disk.";
    REASON_BYTES_MAX: usize = 256, "Bytes of the reason for returning a message. A node cuts a longer one.";
    DEDUP_WINDOW_MS_DEFAULT: u32 = 300_000, "How long a message's deduplication id is remembered if the queue's policy does not say, in milliseconds.";
    DEDUP_WINDOW_MS_MAX: u32 = 604_800_000, "Longest deduplication window in milliseconds, seven days; above it `InvalidArgument`.";
    WAIT_MS_MAX: u32 = 30_000, "Longest wait of a dequeue or a watch in milliseconds; above it `InvalidArgument`.";
    WEIGHTS_MAX: usize = 256, "Tenants with a weight in one policy; above it `InvalidArgument`.";
    WEIGHT_MAX: u32 = 1_000, "Highest weight of a tenant; above it `InvalidArgument`.";
    KEY_IN_FLIGHT_MAX: u32 = 1_000, "Messages with the same key that a policy allows in flight; above it `InvalidArgument`.";
    PARTITIONS_MAX: u32 = 64, "Partitions of a queue; above it `InvalidArgument`.";
    HISTORY_MAX: usize = 16, "Deliveries in a message's history; the oldest are dropped.";
    PURGE_MAX: u32 = 10_000, "Messages that one purge removes.";
    REDRIVE_MAX: u32 = 10_000, "Dead messages that one redrive makes ready; above it `InvalidArgument`.";
    QUEUES_LISTED_MAX: usize = 1_000, "Queues in one answer to a listing.";
    QUEUES_RANKED_MAX: usize = 8_192, "Queues that one request for a ranking scans. Its answer names the next one.";
    MESSAGES_EXAMINED_MAX: usize = 10_000, "Messages that one request scans to count or find dead messages, or to list consumers.";
    DEAD_GROUPS_MAX: usize = 100, "Groups in one count of dead messages.";
    SEARCH_LOOKS_MAX: usize = 1_024, "Messages that one request of a search scans. Its answer says where to go on.";
    HISTORIES_MAX: usize = 1_000, "Queues of a group that surely keep their history: those that were used last. Twice as many may.";
    FINISHED_MAX: usize = 100, "Finished jobs in the history of a queue; the oldest are dropped.";
    TASKS_MAX: usize = 64, "Tasks with figures of their own in the history of a queue; further ones count together.";
    TRAFFIC_SAMPLE_MS: u64 = 10_000, "Milliseconds of one sample in the history of a queue.";
    CONSUMERS_LISTED_MAX: usize = 1_000, "Consumers in one answer to a listing.";
    CAUSES_MAX: usize = 16, "Causes in one explanation of a queue.";
    UNIQUE_KEY_BYTES_MAX: usize = 256, "Bytes of a job's unique key; above it `TooLarge`.";
    ENDING_MS_DEFAULT: u64 = 3_600_000, "How long a group remembers that a job was cancelled or replaced, in milliseconds, unless the job asks for longer.";
    JOIN_MEMBERS_MAX: u32 = 100_000, "Members of one join; above it `InvalidArgument`.";
    ENDINGS_WAITING_MAX: usize = 100_000, "Ends of jobs in one group that wait to be published to one topic; above it, their queues get `QueueFull`.";
    CHILDREN_LISTED_MAX: usize = 100, "Children of a job that one answer lists. It counts all of them.";
    JOIN_OPEN_MS_DEFAULT: u32 = 60_000, "How long a join waits for its next missing member if it does not say, in milliseconds.";
    STEP_NAME_BYTES_MAX: usize = 128, "Bytes of a step's name, so that its idempotency key fits other systems; above it `TooLarge`.";
    STEP_ERROR_BYTES_MAX: usize = 4_096, "Bytes of the stored failure of a step; above it `TooLarge`.";
    STEPS_MAX: usize = 10_000, "Steps of one job; above it `TooLarge`.";
    STEPS_BYTES_MAX: usize = 64 * 1024 * 1024, "Names and values of one job's steps, with 128 bytes for each; above it `TooLarge`. One value may have `VALUE_BYTES_MAX`.";
    SIGNALS_BYTES_MAX: usize = 16 * 1024 * 1024, "The values of one job's signals, so that its other steps have room; above it `TooLarge`.";
    STEPS_SHOWN_MAX: usize = 1_000, "Steps in one answer, and in the history of a job.";
    CALL_WAIT_MS_MAX: u32 = 1_000, "Longest time in milliseconds for which a call waits for its result before its job is suspended.";
    EVENT_STEP_BYTES_MAX: usize = 256, "Bytes of the step of an event; above it `TooLarge`.";
    STREAM_BYTES_MAX: usize = 64 * 1024 * 1024, "Bytes of the events in one job's stream, with 256 for each request. Beyond it the oldest are dropped, and readers are told.";
    STREAM_MS_MIN: u64 = 600_000, "Milliseconds for which a stream stays after the end of its job, unless that asks for longer.";
    MEMBERS_LISTED_MAX: usize = 1_000, "Members of a join in one answer to a listing.";
    SETTINGS_MAX: usize = 256, "Settings in one amendment; above it `InvalidArgument`.";
    ATTRIBUTES_MAX: usize = 128, "Attributes of a queue; above it `InvalidArgument`.";
    ATTRIBUTES_BYTES_MAX: usize = 48 * 1024, "Bytes of all names and values of a queue's attributes; above it `TooLarge`. They share a record on disk.";
    MOVES_KEPT_MAX: usize = 10, "Moves that a queue remembers; the oldest are dropped.";
    TOPIC_SUBSCRIPTIONS_MAX: usize = 1_000, "Subscribed queues of one topic; above it `TooLarge`.";
    TOPIC_FILTERS_MAX: usize = 16, "Filters of one subscription to a topic; above it `InvalidArgument`.";
    TOPIC_FILTERS_BYTES_MAX: usize = 1024, "Bytes of all filters of one subscription to a topic; above it `TooLarge`.";
    TOPIC_BACKLOG_DEFAULT: u64 = 1_000_000, "Messages that wait in a topic for its queues, unless it has a `messages_max`; above it `QueueFull`.";
    TOPIC_ADOPTED_MAX: u64 = 100_000, "Messages that a new topic adopts; above it `TooLarge` for its declaration, and `QueueFull` for a send.";
    TOPIC_ADOPTED_MS: u64 = 600_000, "Milliseconds after its first subscription for which a topic gives its adopted messages to further ones.";
    LISTENER_BEHIND_MAX: u64 = 100_000, "Ready messages in the queue of a listener, which then takes no more.";
    LISTENER_BEHIND_BYTES_MAX: u64 = 256 * 1024 * 1024, "The same for their bytes.";
    LISTENER_LATE_MS: u64 = 2_000, "A listener whose queue takes no more loses its subscription once a message has waited there for so many milliseconds.";
    ROUTING_KEY_BYTES_MAX: usize = 255, "Bytes of a published message's routing key, and of a filter; above it `TooLarge`.";
    LOSS_SHOWN_MS: u64 = 3_600_000, "Milliseconds for which a queue shows its last refusal or loss of each kind.";
    RECORDED_BYTES_MAX: usize = 8 * 1024, "Bytes of the arguments, the result or a traceback in the history of a job; longer ones are cut. In a report, above it `TooLarge`.";
    RECORDED_ATTEMPTS_MAX: usize = 50, "Attempts in the record of a job; those in the middle are left out.";
    REPORTS_MAX: usize = 32, "Reports on attempts in one request; above it `InvalidArgument`.";
    JOBS_FOUND_MAX: u32 = 100, "Jobs in one page of a search; above it `InvalidArgument`.";
    TASK_SAMPLE_MS: u64 = 60_000, "Milliseconds of one sample of a task's figures.";
    WORKER_ITEMS_MAX: usize = 100, "Queues, and running jobs, in the announcement of a worker; above it `InvalidArgument`.";
    WORKER_LISTED_MS: u64 = 20_000, "Milliseconds for which a worker is listed after its announcement.";
    BACK_OFF_MS_MAX: u32 = 3_888_000_000, "Longest back-off, or delay of a nack, in milliseconds, 45 days; above it `InvalidArgument`.";
    RATE_COUNT_MAX: u32 = 100_000, "Deliveries in one period of a rate; above it `InvalidArgument`.";
    RATE_PERIOD_MS_MIN: u32 = 1_000, "Shortest period of a rate in milliseconds; below it `InvalidArgument`. A leader checks its timers every 20 ms.";
    RATE_PERIOD_MS_MAX: u32 = 2_678_400_000, "Longest period of a rate in milliseconds, 31 days; above it `InvalidArgument`.";
    SCHEDULE_NAME_BYTES_MAX: usize = 200, "Bytes of a schedule's name; above it `TooLarge`. The name fits into a unique key.";
    SCHEDULE_BODY_BYTES_MAX: usize = 16 * 1024, "Bytes of the body that a schedule sends; above it `TooLarge`. Every replica keeps it in memory.";
    CRON_BYTES_MAX: usize = 256, "Bytes of a cron expression, and of the name of a time zone; above it `TooLarge`.";
    EVERY_MS_MIN: u64 = 100, "Shortest interval of a schedule in milliseconds; below it `InvalidArgument`.";
    SCHEDULE_LATE_MS: u64 = 5_000, "Milliseconds without a leader after which the fire times of a schedule count as missed. Longer than a failover.";
    SCHEDULE_DATE_MS_MAX: u64 = 32_503_680_000_000, "Latest start or end of a schedule in milliseconds since 1970, the year 3000; above it `InvalidArgument`.";
    SCHEDULES_LISTED_MAX: usize = 1_000, "Schedules in one answer to a listing.";
    CREDIT_MAX: u32 = 4_096, "Deliveries that a subscription may have outstanding; above it `InvalidArgument`.";
    SUBSCRIPTIONS_MAX: usize = 64, "Subscriptions per connection; above it `TooLarge`.";
    LIST_MAX: usize = 256, "Items of any list in a request; above it `InvalidArgument`, before an item is decoded. Some lists have a lower limit.";
    BODY_DEPTH_MAX: usize = 32, "Nesting depth of a MessagePack body; above it `MalformedBody`. Trine's own messages reach 8.";
    IN_FLIGHT_MAX: usize = 4096, "Unanswered requests per connection; above it `TooManyInFlight`.";
    SESSION_WINDOW_MAX: u64 = 4096, "Distance between a session's newest sequence and its `acked_below`. Clients wait instead of exceeding it, since the node may then answer `Overloaded`. Commands that are no sends may go eight times as far, so that they do not wait for sends. The cluster may have to keep an answer for each sequence in between.";
    CONNECTIONS_MAX: usize = 16_384, "Connections per node, from clients and peers; above it `TooManyConnections`, and the new connection is closed.";
    HANDSHAKE_MS_MAX: u64 = 2_000, "Milliseconds from accepting a connection to the end of its handshake; after it the connection is closed.";
    DEADLINE_MS_DEFAULT: u32 = 5_000, "Deadline in milliseconds if the request gives none.";
    DEADLINE_MS_MAX: u32 = 60_000, "Longest deadline of a request in milliseconds; longer ones are cut to it.";
    GROUPS_MAX: u32 = 256, "Groups of a cluster; above it `InvalidArgument`. Each one is a replica with its own log and timers on every one of its nodes.";
    BACKUP_PART_BYTES_MAX: usize = 1024 * 1024, "Bytes in one part of a backup.";
    BACKUPS_MAX: usize = 4, "Backups that one node runs at a time; above it `Overloaded`.";
    BACKUP_IDLE_MS_MAX: u64 = 30_000, "Milliseconds after which a backup that nobody reads is ended.";
    MOVES_HOLD_MS: u64 = 10_000, "Milliseconds for which one `HoldMoves` pauses moves, so that a killed backup stops none for longer.";
}
