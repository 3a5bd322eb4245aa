//! Watch streams that are slow, stalled or numerous.

use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::framing::framed;
use crate::testing::*;

fn start_watch(sender: &mut SendRequest<Bytes>) -> ResponseFuture {
    let (response, mut body) = h2_call(sender, "/etcdserverpb.Watch/Watch", &[]);
    body.send_data(framed(&watch_request("k")), true).unwrap();
    response
}

async fn read(body: &mut RecvStream) -> Result<(), h2::Error> {
    let data = within(body.data()).await.unwrap()?;
    body.flow_control().release_capacity(data.len())
}

/// Advances the clock in steps, so that the client can respond to pings.
async fn pause(minutes: u32) {
    for _ in 0..60 * minutes {
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_watcher_is_served_and_stalled_one_may_retry() {
    let world = world().await;
    let mut sender = h2_connect(&world, 200).await;
    let mut body = within(start_watch(&mut sender)).await.unwrap().into_body();
    read(&mut body).await.unwrap();
    world.put("k", &"v".repeat(3000)).await;
    for _ in 0..4 {
        pause(3).await;
        read(&mut body).await.unwrap();
    }
    pause(11).await;
    let error = loop {
        if let Err(error) = read(&mut body).await {
            break error;
        }
    };
    assert_eq!(Status::from_error(error.into()).code(), Code::Unavailable);
}

#[tokio::test]
async fn thousands_of_watch_streams_leave_room_for_a_put() {
    let world = world().await;
    let mut sender = h2_connect(&world, 65_535).await;
    let mut watches = Vec::new();
    for _ in 0..21 {
        let started: Vec<_> = (0..200).map(|_| start_watch(&mut sender)).collect();
        for response in started {
            let mut body = within(response).await.unwrap().into_body();
            read(&mut body).await.unwrap();
            watches.push(body);
        }
    }
    let (response, mut body) = h2_call(&mut sender, "/etcdserverpb.KV/Put", &[]);
    body.send_data(framed(&put_request("k", "v")), true)
        .unwrap();
    within(response).await.unwrap();
    for body in &mut watches {
        read(body).await.unwrap();
    }
}
