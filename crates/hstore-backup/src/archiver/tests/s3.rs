//! The sink against S3 services that require or reject checksums, and lack `DeleteObjects`.

use std::sync::Mutex;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

/// Serves one request per connection, and records the methods of those that it accepts.
async fn serve(listener: TcpListener, needs_checksum: bool, accepted: Arc<Mutex<Vec<String>>>) {
    while let Ok((stream, _peer)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        let len = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();
        let method = head.split(' ').next().unwrap();
        let has_checksum = head.contains("\nx-amz-checksum-sha256:");
        let mut status = 400;
        if !head.contains("?delete") && (method != "PUT" || has_checksum == needs_checksum) {
            accepted.lock().unwrap().push(method.to_owned());
            status = 200;
        }
        let response = format!(
            "HTTP/1.1 {status} -\r\netag: e\r\nconnection: close\r\n\r\n\
             <Result><UploadId>u</UploadId></Result>"
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn uploads_and_deletes_adapt_to_the_service() {
    for needs_checksum in [false, true] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let accepted = Arc::default();
        tokio::spawn(serve(listener, needs_checksum, Arc::clone(&accepted)));
        let mut sink = Sink::new("s3://bucket", ClusterId(1), Path::new(""));
        let target = crate::target::tests::open(sink.location(), &endpoint, true);
        sink.substitute = Some(target.unwrap());
        let name = ObjectName::Head(ClusterId(1));
        sink.put(name, "object".into()).await.unwrap();
        sink.delete(vec![name]).await.unwrap();
        let mut upload = sink.begin_upload(name, 4).await.unwrap();
        upload.put_part("part".into()).await.unwrap();
        assert_eq!(*accepted.lock().unwrap(), ["PUT", "DELETE", "POST", "PUT"]);
    }
}
