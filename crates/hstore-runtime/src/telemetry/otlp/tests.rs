//! Tests parent links and sampling, and that an unavailable collector blocks no request.

use hstore_node::TraceTimestamps;
use tokio::net::TcpSocket;

use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn exporter(to: &str) -> Exporter {
    Exporter::new(&endpoint(to).unwrap(), "one", "test", 1)
}

const TRACE: [u8; 16] = [
    0x4b, 0xf9, 0x2f, 0x35, 0x77, 0xb3, 0x4d, 0xa6, 0xa3, 0xce, 0x92, 0x9d, 0x0e, 0x0e, 0x47, 0x36,
];
const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[tokio::test]
async fn leader_span_is_child_of_forward_span() {
    let (tracer, _spans) = Tracer::new(RATIO_ONE);
    let mut headers = HeaderMap::new();
    headers.insert(TRACEPARENT, SAMPLED.parse().unwrap());
    let traced = tracer.begin("/etcdserverpb.KV/Put", &headers).unwrap();
    let now = tokio::time::Instant::now();
    let mut remote = RemoteTrace {
        context: traced.token(),
        moments: TraceTimestamps {
            queued: Some(now),
            handed_on: Some(now),
            ..TraceTimestamps::default()
        },
        left: now,
        is_done: true,
    };
    let spans = call::leader_spans(&remote);
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["lead", "queue"]);
    assert_eq!((&spans[0].trace_id[..], spans[0].kind), (&TRACE[..], 2));
    assert_eq!(spans[0].parent_span_id, traced.token()[16..]);
    assert_eq!(spans[1].parent_span_id, spans[0].id);
    remote.is_done = false;
    assert_eq!(
        call::leader_spans(&remote)[0].status.as_ref().unwrap().code,
        2
    );
    for token in [&b""[..], b"short", &[1; 23], &[1; 25]] {
        remote.context = token.to_vec().into();
        assert_eq!(
            call::leader_spans(&remote),
            [],
            "{token:?} is not a valid token"
        );
    }
}

#[tokio::test]
async fn unexported_spans_are_dropped_and_counted_without_blocking() {
    let before = DROPPED.get();
    let (tracer, spans) = Tracer::new(RATIO_ONE);
    let headers = HeaderMap::new();
    for _ in 0..QUEUE_MAX + 10 {
        let traced = tracer.begin("/etcdserverpb.KV/Put", &headers).unwrap();
        tracer.end(&traced, Code::Ok);
    }
    assert_eq!(DROPPED.get() - before, 10);
    // A bound socket refuses connections, and keeps other tests off its port.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = format!("http://{}", closed.local_addr().unwrap());
    tracer.shutdown.cancel();
    timeout(TEST_TIMEOUT, exporter(&address).run(spans))
        .await
        .unwrap();
    assert_eq!(DROPPED.get() - before, QUEUE_MAX as u64 + 10);
}

#[test]
fn sampling_follows_ratio() {
    let headers = HeaderMap::new();
    for (ratio, bounds) in [
        (0, 0..=0),
        (RATIO_ONE / 2, 300..=700),
        (RATIO_ONE, 1000..=1000),
    ] {
        let (tracer, _spans) = Tracer::new(ratio);
        let traced = (0..1000).filter(|_| tracer.begin("/a/b", &headers).is_some());
        let count = traced.count();
        assert!(bounds.contains(&count), "{ratio}: {count}");
    }
}

#[test]
fn endpoint_must_be_http_url_without_path() {
    for text in ["http://127.0.0.1:4317", "http://collector:4317/"] {
        assert!(endpoint(text).is_some(), "{text}");
    }
    for text in [
        "",
        "127.0.0.1:4317",
        "https://a:1",
        "http://",
        "http://a:1/v1/traces",
        "ftp://a",
    ] {
        assert!(endpoint(text).is_none(), "{text}");
    }
}

#[tokio::test]
async fn canceled_call_gets_a_span() {
    let (tracer, mut queue) = Tracer::new(RATIO_ONE);
    tracer.install();
    let traced = begin("/a/b", &HeaderMap::new()).unwrap();
    let call = traced.run(std::future::pending(), |()| Code::Ok);
    timeout(Duration::ZERO, call).await.unwrap_err();
    let status = queue.spans.try_recv().unwrap().status.unwrap();
    assert_eq!(status.message, Code::Cancelled.description());
}
