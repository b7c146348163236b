//! Deliveries that are still in the node's write buffer when it gives up on their client.

use bytes::Bytes;
use tokio_util::sync::CancellationToken;
use trine::native::{Connection, session};
use trine_protocol::Request;
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::Frame;
use trine_protocol::handshake::Hello;
use trine_protocol::queue::{Dequeue, Subscribe};

use super::bench::{Held, local};

/// How many answers the node takes back from a client that reads nothing, over a stream that holds so many bytes.
async fn taken_back(request: Request, stream_bytes: usize) -> usize {
    let ((near, far), gateway) = (tokio::io::duplex(stream_bytes), Held::new());
    let serving =
        tokio::spawn(session::serve(Connection::new(far), local(1, ""), gateway.clone(), CancellationToken::new()));
    let mut client = Connection::new(near);
    client.put_frame(&Hello::client("test", Bytes::new()).to_frame()).unwrap();
    client.put_frame(&Frame::request(1, &RequestHeader::default(), &request)).unwrap();
    client.flush().await.unwrap();
    gateway.release(&gateway.seen(1).await[0]);
    // On this one thread, the node now buffers its answer.
    tokio::task::yield_now().await;
    client.put_frame(&Hello::client("a second hello ends the connection", Bytes::new()).to_frame()).unwrap();
    client.flush().await.unwrap();
    serving.await.unwrap();
    gateway.taken_back.borrow().len()
}

#[tokio::test]
async fn a_delivery_goes_back_only_if_it_has_not_left_the_node() {
    let dequeue = Dequeue { queue: "q".into(), ..Dequeue::default() };
    let subscribe = Subscribe { queue: "q".into(), credit: 1, ..Subscribe::default() };
    for request in [Request::from(dequeue), subscribe.into()] {
        assert_eq!((taken_back(request.clone(), 1).await, taken_back(request, 4_096).await), (1, 0));
    }
}
