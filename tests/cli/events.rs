//! `trine queue emit` and `follow`, on a real node.

use serde_json::{Value, json};

use super::jobs::Real;
use super::{DONE, NOTHING, REFUSED, trine};

#[tokio::test]
async fn follow_prints_each_event_and_tells_how_the_job_has_ended() {
    let node = Real::start().await;
    let id = node.ok("queue push q m").await;
    let follow = format!("queue follow q {id}");
    let first = node.pull("q").await;
    node.trine(&format!("queue emit q {first} hello")).await.rejects_arguments("not JSON");
    let work = async {
        let piped =
            trine(&node.sandbox.endpoints(&[1]), &format!("queue emit q {first} --step a"), b"[1,\n\t2]\n").await;
        assert_eq!(piped.text(), "emitted 1\n");
        node.ok(&format!("queue nack q {first} --reject --reason broken")).await;
    };
    let (dead, ()) = tokio::join!(node.trine(&follow), work);
    assert_eq!((dead.code, dead.text()), (REFUSED, "1\ta\t[1,  2]\n"));
    assert!(dead.errors.contains("dead"), "{dead:?}");

    node.ok(&format!("queue run q {id}")).await;
    let second = node.pull("q").await;
    node.ok(&format!("queue emit q {second} 12345678901234567890123 --step a")).await;
    node.ok(&format!("queue ack q {second}")).await;
    assert_eq!(node.ok(&format!("{follow} --after 1")).await, "2\ta\trestart\n3\ta\t12345678901234567890123");

    let done = node.trine(&format!("{follow} --json")).await;
    assert!(done.code == DONE && done.text().contains(r#""value":12345678901234567890123}"#), "{done:?}");
    let lines = Vec::from_iter(done.text().lines().map(|line| line.parse::<Value>().unwrap()));
    assert_eq!(lines[0], json!({ "offset": 1, "kind": "value", "step": "a", "value": [1, 2] }));
    assert_eq!(lines[1], json!({ "offset": 2, "kind": "restart", "step": "a" }));
    assert_eq!(json!([lines[3]["offset"], lines[3]["kind"], lines[3]["state"]]), json!([3, "end", "done"]));

    node.trine(&format!("{follow} --after 4")).await.fails(REFUSED, &["InvalidArgument"]);
    node.trine("queue follow q 999999").await.fails(NOTHING, &["gone"]);
}
