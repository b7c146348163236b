//! `trine schedule`, and the commands of `trine queue` for jobs and limits. These talk to a real node.

use serde_json::json;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;

use super::{DONE, Ended, NOT_DONE, NOTHING, REFUSED, USAGE, trine};

pub(super) struct Real {
    // Dropped first: the node ends before its folder is removed.
    _up: Process,
    pub(super) sandbox: Sandbox,
}

impl Real {
    pub(super) async fn start() -> Self {
        let sandbox = Sandbox::new(crate::TRINE);
        let up = sandbox.up(&["--nodes", "1"]);
        sandbox.ready(&[1]).await;
        Self { _up: up, sandbox }
    }

    pub(super) async fn trine(&self, line: &str) -> Ended {
        trine(&self.sandbox.endpoints(&[1]), line, b"").await
    }

    /// The output of a command that succeeds.
    pub(super) async fn ok(&self, line: &str) -> String {
        let ended = self.trine(line).await;
        assert_eq!(ended.code, DONE, "{line}: {ended:?}");
        ended.text().trim_end().to_owned()
    }

    pub(super) async fn pull(&self, queue: &str) -> String {
        let pulled = self.ok(&format!("queue pull {queue} --wait 20s --visibility 10m")).await;
        pulled.split('\t').next().unwrap().to_owned()
    }
}

#[tokio::test]
async fn the_exit_code_of_result_tells_how_a_job_has_ended() {
    let node = Real::start().await;
    let debounce = "queue push q m --unique k --replace --delay 1h --latest 2h";
    let (old, id) = (node.ok(debounce).await, node.ok(debounce).await);
    assert_eq!(node.ok("queue push q m --unique k").await, id);
    node.trine(&format!("queue result q {old}")).await.fails(REFUSED, &["replaced", &id]);
    node.trine("queue result q --unique k --wait 50ms").await.fails(NOT_DONE, &["delayed"]);
    assert_eq!(node.ok("queue run q --unique k").await, format!("readied {id}, which was delayed"));
    node.ok(&format!("queue snooze q {} --delay 1ms", node.pull("q").await)).await;
    let receipt = node.pull("q").await;
    node.ok(&format!("queue progress q {receipt} 7")).await;
    let state = node.trine(&format!("queue state q {id} --json")).await.json();
    assert_eq!(
        [&state["state"], &state["progress"], &state["deliveries"]],
        [&json!("running"), &json!("7"), &json!(1)]
    );
    let (wait, ack) = (format!("queue result q {id}"), format!("queue ack q {receipt} --result 42"));
    assert_eq!(tokio::join!(node.ok(&wait), node.ok(&ack)).0, "42");

    let id = node.ok("queue push q m --keep 1h").await;
    node.ok(&format!("queue nack q {} --reject --reason broken", node.pull("q").await)).await;
    node.trine(&format!("queue result q {id}")).await.fails(REFUSED, &["dead", "broken"]);
    assert!(node.ok("queue explain q").await.contains("1 message is dead"));
    node.ok(&format!("queue run q {id}")).await;
    node.ok("queue pull q --ack").await;
    assert_eq!(node.ok(&format!("queue result q {id}")).await, "");
    node.trine(&format!("queue cancel q {id}")).await.fails(NOTHING, &["done"]);

    let id = node.ok("queue push q m").await;
    node.ok(&format!("queue cancel q {id}")).await;
    node.trine(&format!("queue result q {id}")).await.fails(REFUSED, &["cancelled"]);
    node.trine("queue result q 999999").await.fails(NOTHING, &["gone"]);
    node.trine("queue state q index:42").await.rejects_arguments("--unique");
    node.trine("queue push q m --replace").await.rejects_arguments("--unique");
}

#[tokio::test]
async fn a_command_that_leaves_a_job_as_it_is_says_so() {
    let node = Real::start().await;
    let push = "queue push mail m --unique k --replace";
    let first = node.ok(push).await;
    let receipt = node.pull("mail").await;

    node.ok(&format!("queue nack mail {receipt} --reject")).await;
    node.trine("queue result mail --unique k").await.fails(REFUSED, &["is dead"]);
    let second = node.ok(push).await;
    assert!(node.trine("queue redrive mail").await.errors.starts_with("trine: 1 still dead"));
    let cancel = format!("queue cancel mail {second}");
    node.ok(&cancel).await;
    assert_eq!(node.ok(&cancel).await, format!("cancelled {second}, which was cancelled already"));
    assert!(node.trine("queue redrive mail").await.errors.contains("outdated needs --id"));
    let redriven = node.trine(&format!("queue redrive mail --id {first}")).await;
    assert_eq!((redriven.text(), redriven.errors.as_str()), ("redriven 1\n", ""));

    // An edit of a running job is sent, so only its repetition leaves the queue as it is.
    node.pull("mail").await;
    let edit = format!("{push} --dedup-id edit");
    assert_eq!(node.trine(&edit).await.errors, "");
    assert!(node.trine(&edit).await.errors.starts_with("trine: nothing was sent"));

    assert!(node.trine("queue hold mial --for 1h").await.errors.contains("did you mean 'mail'"));
    node.trine("schedule put x @daily --queue mail --dedup-id a").await.rejects_arguments("--dedup-id");
}

#[tokio::test]
async fn a_join_takes_its_members_from_a_pipe() {
    let node = Real::start().await;
    let line = "queue join {t}sums sum --members-queue {t}parts --unique k";
    let joined = trine(&node.sandbox.endpoints(&[1]), line, b"1\n2\n").await;
    let id = joined.text().trim();
    assert_eq!(node.ok(&format!("{line} 1 2")).await, id);
    for result in ["10", "20"] {
        assert!(node.ok(&format!("queue state {{t}}sums {id}")).await.starts_with("delayed\nit follows the 2 members"));
        node.ok(&format!("queue ack {{t}}parts {} --result {result}", node.pull("{t}parts").await)).await;
    }
    node.pull("{t}sums").await;
    let members = node.ok(&format!("queue members {{t}}sums {id}")).await;
    assert_eq!(
        Vec::from_iter(members.lines().filter_map(|line| line.splitn(3, '\t').nth(2))),
        ["done\t10", "done\t20"]
    );
}

#[tokio::test]
async fn again_a_burst_a_back_off_of_days_and_the_end_of_a_schedule_have_flags() {
    let node = Real::start().await;
    node.ok("queue declare q --rate 1/h --burst 2 --back-off 1d:30d").await;
    assert!(node.ok("queue show q").await.ends_with("\nrate 1/h, limit-by queue, burst 2"));
    let push = "queue push q m --unique k --again --header a=b";
    let (first, receipt) = (node.ok(push).await, node.pull("q").await);
    let second = node.ok(push).await;
    assert!(second != first && node.ok(push).await == second);
    assert!(node.ok(&format!("queue state q {second}")).await.contains(&format!("when job {first} ")));
    node.ok(&format!("queue ack q {receipt}")).await;
    let nack = format!("queue nack q {} --delay 30d", node.pull("q").await);
    assert_eq!(node.ok(&nack).await, format!("returned {second}, delayed"));

    let put = "schedule put s @daily --queue r --jitter 5m";
    let created = node.ok(&format!("{put} --start 2090-01-01T00:00:00Z")).await;
    assert_eq!(created, "created s, next 2090-01-01T00:00:00+00:00");
    assert_eq!(node.ok(&format!("{put} --end 2020-01-01T01:00:00+01:00")).await, "changed s, ended");
    let listed = async || Some(node.ok("schedule ls").await).filter(|line| line.contains("\tended"));
    let line = trine_testkit::wait::until("the end", trine_testkit::wait::PATIENCE, listed).await;
    assert!(line.contains("@daily until 2020-01-01T00:00:00+00:00 with jitter 5m"), "{line}");
    let wrong = node.trine(&format!("{put} --end tomorrow")).await;
    assert!(wrong.code == USAGE && wrong.errors.contains("such as 2030-01-01T00:00:00Z"), "{wrong:?}");
}

#[tokio::test]
async fn limits_are_declared_changed_and_explained_and_go_with_their_queue() {
    let node = Real::start().await;
    let declare = "queue declare mail --rate 1/h --in-flight-max 2 --limit-by key --dead-max-age 7d";
    for _ in 0..2 {
        assert_eq!(node.trine(declare).await.errors, "");
    }
    assert_eq!(node.trine("queue set mail --rate 2/h").await.errors, "rate 1/h -> 2/h\n");
    assert!(node.ok("queue show mail").await.ends_with("\nrate 2/h, in-flight-max 2, limit-by key, dead-max-age 7d"));
    for id in ["a", "b"] {
        node.ok(&format!("queue push mail m --key ada --dedup-id {id}")).await;
    }
    // A script whose variable is unset must not lose its deduplication.
    node.trine("queue push mail m --dedup-id=").await.rejects_arguments("--dedup-id");
    node.ok("queue pull mail --ack").await;
    assert!(node.ok("queue explain mail").await.starts_with("key 'ada' has a rate of 2 an hour"));
    assert_eq!(node.ok("queue hold mail --key ada --for 2h").await, "held for 2h");
    assert_eq!(node.trine("queue explain mail --json").await.json()["details"][0]["cause"], "Held");

    for line in ["queue purge mial --accept-loss", "queue redrive mial", "queue pause mial"] {
        let ended = node.trine(line).await;
        assert_eq!(
            (ended.code, ended.errors.as_str()),
            (DONE, "trine: there is no queue 'mial'; did you mean 'mail'?\n")
        );
    }
    node.ok("queue rm mial").await;
    node.trine("queue rm mial").await.fails(NOTHING, &["did you mean 'mail'"]);
    assert_eq!(node.ok("queue rm mail --accept-loss").await, "deleted mail with 1 message");
    assert_eq!(node.trine("queue push mail m --key ada --dedup-id a --json").await.json()["status"], "enqueued");
    node.ok("queue pull mail --ack").await;

    node.ok("queue declare mail --rate 10/s").await;
    node.trine("queue set mail --partitions 2").await.fails(REFUSED, &["limit by key"]);
    assert_eq!(node.trine("queue declare mail --dead-max-age 30d").await.errors, "dead-max-age 0 -> 30d\n");
    let lifted = node.trine("queue declare mail --partitions 2 --rate 0").await;
    assert_eq!(lifted.errors, "partitions 0 -> 2\nrate 10/s -> 0\n");
    let id = node.ok("queue push mail m --unique k").await;
    assert_eq!(node.ok(&format!("queue cancel mail {id}")).await, format!("cancelled {id}, which was waiting"));
    assert_eq!([node.ok("cache add n --ttl 1h").await, node.ok("cache add n 2 --ttl 1h").await], ["1", "3"]);
}

#[tokio::test]
async fn a_declaration_says_that_a_held_tenant_keeps_its_queue_fair() {
    let node = Real::start().await;
    node.ok("queue declare docs --fair").await;
    node.ok("queue hold docs --tenant acme --for 30d").await;
    let errors = node.trine("queue declare docs --max-deliveries 5").await.errors;
    assert_eq!(errors, "trine: the queue stays fair, because a tenant is on hold\nmax-deliveries 0 -> 5\n");
    node.trine("queue set docs --fair=false").await.fails(REFUSED, &["tenant 'acme' is on hold"]);
}

#[tokio::test]
async fn schedules_are_put_listed_run_paused_and_removed() {
    let node = Real::start().await;
    let put = "schedule put yearly @yearly --tz Asia/Jakarta --message m --skip-if-unfinished --queue";
    let created = node.ok(&format!("{put} a")).await;
    assert!(created.starts_with("created yearly, next ") && created.ends_with("-01-01T00:00:00+07:00"), "{created}");
    assert!(node.ok(&format!("{put} a")).await.starts_with("unchanged"));
    assert!(node.ok(&format!("{put} b")).await.starts_with("moved yearly from queue a to b"));
    assert_eq!(node.ok("schedule run yearly").await, node.ok("schedule run yearly").await);
    assert!(node.trine("queue rm b --accept-loss").await.errors.contains("'yearly' still sends"));
    assert_eq!(node.trine("schedule show yearly --json").await.json()["upcoming"].as_array().unwrap().len(), 5);

    node.ok("schedule put often --every 100ms --queue c --message tick").await;
    assert_eq!(node.ok("queue pull c --wait 20s --ack").await, "tick");
    node.ok("schedule pause often").await;
    assert!(node.ok("schedule ls").await.starts_with("often\tc\tevery 100ms\tpaused, last "));
    assert_eq!(node.trine("schedule resume often --json").await.json()["was_paused"], true);
    node.trine("schedule rm oftn").await.fails(NOTHING, &["did you mean 'often'"]);
    node.ok("schedule rm often").await;
    assert_eq!(node.trine("schedule ls --json").await.json()["schedule"], "yearly");
    node.trine("schedule put x tomorrow --queue a").await.fails(REFUSED, &["0 3 * * MON-FRI"]);
    node.trine("schedule put x --queue a").await.rejects_arguments("CRON");
}

#[tokio::test]
async fn dead_messages_move_to_another_queue_and_show_has_the_profile() {
    let node = Real::start().await;
    node.trine("queue push q m --if-declared").await.fails(NOTHING, &["not declared"]);
    node.ok("queue declare q").await;
    let plain = node.ok("queue show q").await;
    assert_eq!(node.trine("queue show q --json").await.json().get("profile"), None);
    let set = node.trine("queue set q --dead-to failed --attribute team=a=b").await;
    for said in ["'failed' is not declared", "dead-to none -> failed", "attribute team none -> a=b"] {
        assert!(set.code == DONE && set.errors.contains(said), "{set:?}");
    }
    assert_eq!(node.ok("queue show q").await, format!("{plain}\ndead-to failed\nattribute team=a=b"));
    node.trine("queue move q --to failed").await.fails(REFUSED, &["not declared"]);

    node.ok("queue declare failed").await;
    node.ok("queue push q m --if-declared").await;
    node.ok(&format!("queue nack q {} --reject", node.pull("q").await)).await;
    node.ok(&format!("queue nack failed {}", node.pull("failed").await)).await;
    node.ok("queue move failed").await;
    assert_eq!(node.ok("queue pull q --wait 20s --ack").await, "m");

    node.ok("queue drain failed").await;
    node.ok("queue push q stays").await;
    let task = node.ok("queue move q --to failed --per-second 5").await;
    assert!(node.ok("queue show q").await.contains(&format!("move {task} running, 0 of 1 moved to failed")));
    assert_eq!(node.trine(&format!("queue move q --cancel {task} --json")).await.json()["moved"], 0);
    node.trine("queue move q --cancel 0").await.fails(NOTHING, &["no running move"]);
    node.ok("queue set q --no-dead-to --no-attribute team").await;
    let profile = node.trine("queue show q --json").await.json()["profile"].take();
    assert_eq!((&profile["dead_to"], &profile["attributes"]), (&json!(null), &json!({})));
}

#[tokio::test]
async fn a_removal_names_its_number_first_and_then_takes_no_more() {
    let node = Real::start().await;
    let bury = async |reason: &str| {
        node.ok(&format!("queue push q {reason}")).await;
        node.ok(&format!("queue nack q {} --reject --reason {reason}", node.pull("q").await)).await;
    };
    for reason in ["order=1", "order=2", "\u{1b}[2J"] {
        bury(reason).await;
    }
    let causes = node.ok("queue causes q").await;
    assert!(causes.starts_with("2\torder=*\n") && !causes.contains('\u{1b}'), "{causes}");
    let asked = node.trine("queue remove q --cause order=*").await;
    asked.fails(USAGE, &["deletes 2 messages"]);
    let as_of = asked.errors.split_whitespace().skip_while(|word| *word != "--as-of").nth(1).unwrap();
    bury("order=3").await;
    assert_eq!(node.ok(&format!("queue remove q --cause order=* --accept-loss --as-of {as_of}")).await, "removed 2");
    let found = node.trine("queue search q --state dead --count 1 --json").await.json();
    assert_eq!(found["messages"][0]["body"], json!({ "text": "order=3" }));
    let rest = node.ok(&format!("queue search q --state dead --after {}", found["next"].as_str().unwrap())).await;
    assert!(rest.lines().count() == 2 && !rest.contains('\u{1b}'), "{rest}");
    node.trine("queue search q --text nothing").await.fails(NOTHING, &["2 of 2 looked at"]);
    node.trine("queue remove q --accept-loss --text=").await.rejects_arguments("--text");
    assert_eq!(node.ok("queue retry q").await, "retried 2");
    assert!(node.trine("queue remove nosuch --accept-loss").await.errors.contains("nosuch"));

    node.ok("queue declare p --partitions 2").await;
    node.ok("queue push p#1 body").await;
    let id = node.ok("queue search p").await.lines().last().unwrap().split_whitespace().next().unwrap().to_owned();
    let asked = node.trine(&format!("queue remove p --id {}", id.trim_end_matches("#1"))).await;
    assert!(asked.errors.contains("belongs to one partition"), "{}", asked.errors);
    node.trine(&format!("queue remove p --id {id} --id 1#0")).await.fails(USAGE, &["one partition"]);
    assert_eq!(node.ok(&format!("queue remove p --id {id} --accept-loss")).await, "removed 1");
    assert_eq!(node.trine("queue finished q --json").await.json()["tasks"][0]["dead"], 4);
    assert!(node.ok("queue traffic q").await.contains("ago"));
    assert!(node.ok("cluster timeline").await.contains("node1 has started"));
}

#[tokio::test]
async fn a_state_that_one_command_prints_is_accepted_by_the_others() {
    let node = Real::start().await;
    let running = node.ok("queue send mail first").await;
    let waiting = node.ok("queue send mail second").await;
    node.ok("queue receive mail").await;
    assert_eq!(node.ok("queue count mail --state in_flight").await, "1");
    for (id, body) in [(running, "first"), (waiting, "second")] {
        let job = node.trine(&format!("queue state mail {id} --json")).await.json();
        let state = job["state"].as_str().unwrap();
        for command in ["search", "peek"] {
            let found = node.ok(&format!("queue {command} mail --state {state}")).await;
            assert!(found.contains(body), "{command} {state}: {found}");
        }
        assert_eq!(node.ok(&format!("queue purge mail --state {state} --accept-loss")).await, "purged 1");
    }
}

#[tokio::test]
async fn peek_and_purge_tell_scheduled_messages_from_retrying_ones() {
    let node = Real::start().await;
    node.ok("queue push mail first").await;
    node.ok(&format!("queue nack mail {} --delay 1h", node.pull("mail").await)).await;
    node.ok("queue push mail second --delay 1h").await;
    node.ok("queue push mail third").await;
    for (state, body, left) in [("retrying", "first", "2"), ("scheduled", "second", "1")] {
        let found = node.ok(&format!("queue peek mail --state {state}")).await;
        assert!(found.contains(body) && found.lines().count() == 2, "{state}: {found}");
        node.trine(&format!("queue purge mail --state {state}")).await.fails(USAGE, &["--accept-loss"]);
        node.ok(&format!("queue purge mail --state {state} --accept-loss")).await;
        assert_eq!(node.ok("queue count mail").await, left);
    }
}

#[tokio::test]
async fn the_children_of_a_join_are_listed_explained_and_cancelled_with_it() {
    let node = Real::start().await;
    node.ok("queue declare q").await;
    node.ok("queue set q --events-to ends --events cancelled").await;
    assert!(node.ok("queue show q").await.contains("ends (cancelled)"));
    let join = node.ok("queue join q sum a b").await;
    node.pull("q").await;
    let listed = node.ok(&format!("queue children q {join}")).await;
    assert!(listed.contains("2 children: 0 done, 2 unfinished") && listed.contains("\n  0: job"), "{listed}");
    let explained = node.ok(&format!("queue explain q --message {join}")).await;
    assert!(explained.contains("it is held up by job") && explained.contains("running"), "{explained}");
    assert_eq!(node.ok(&format!("queue cancel q {join} --dry-run")).await, "would cancel the job and 2 jobs below it");

    node.ok("queue join q sum c --detached").await;
    node.ok(&format!("queue cancel q {join}")).await;
    for _ in 0..3 {
        assert!(node.ok("queue pull ends --wait 20s --ack").await.contains(r#""state":"cancelled""#));
    }
    assert_eq!(node.ok("queue pull q --ack").await, "c");
}

#[tokio::test]
async fn finished_jobs_run_again_after_a_confirmation_and_are_erased_with_a_report() {
    let node = Real::start().await;
    let finish = async || node.ok(&format!("queue ack shop.pay {}", node.pull("shop.pay").await)).await;
    node.ok("job retention shop.* --messages on").await;
    assert!(node.ok("job retention --list").await.contains("shop.*"));
    let id = node.ok("queue push shop.pay card").await;
    node.trine(&format!("job rerun shop.pay {id}")).await.fails(REFUSED, &["still waiting"]);
    finish().await;
    assert!(node.ok(&format!("job rerun shop.pay {id}")).await.starts_with("sent job"));
    finish().await;
    for line in ["job rerun --all --text card", "job rerun --all --text card --confirm 3"] {
        node.trine(line).await.fails(USAGE, &["nothing was sent", "--confirm 2"]);
    }
    assert_eq!(node.ok("job rerun --all --text card --confirm 2").await, "sent 2 jobs again");
    finish().await;
    finish().await;

    assert_eq!(node.ok("job erase shop.* --all").await, "erased the history of 4 jobs in 'shop.pay'");
    node.trine("job erase shop.* --all").await.fails(NOTHING, &["no history"]);
    node.ok("queue push shop.pay card").await;
    finish().await;
    assert!(node.ok("queue rm shop.pay").await.starts_with("deleted shop.pay"));
    node.trine("job search card").await.fails(NOTHING, &["no job matches"]);
}
