//! Gives each line of input a ticket, and prints the tickets of all instances.
//!
//! Usage: `tickets CREDENTIALS_DIR`. See docs/guide/applications.md.
#![allow(clippy::print_stdout, reason = "an example")]

use std::path::PathBuf;
use std::time::Duration;

use hstore_client::{Address, Client, KeyRange, Tls, Watch, txn};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Result {
    let dir = std::env::args_os().nth(1).map(PathBuf::from);
    let dir = dir.ok_or("usage: tickets CREDENTIALS_DIR")?;
    let [hosts, ca, cert, key] = ["hosts", "ca.pem", "cert.pem", "key.pem"].map(|it| dir.join(it));
    let hosts = Address::parse_list(std::fs::read_to_string(hosts)?.trim())?;
    let tls = Tls::from_files(Some(&ca), Some((&cert, &key)))?;
    // Every call fails over until this timeout, and a write is applied once.
    let client = Client::with_tls(hosts, tls)?.with_timeout(Duration::from_mins(2));
    let client = client.wait_for_ready();

    let tickets = KeyRange::prefix(&"app/tickets/".into());
    let mut watch = client.watch(tickets).begin();
    watch.ready().await?;
    println!("ready");
    tokio::select! {
        result = print(watch) => result,
        result = issue(&client) => result,
    }
}

async fn print(mut watch: Watch) -> Result {
    loop {
        for change in watch.next().await?.changes {
            let text = String::from_utf8_lossy;
            println!("{} {}", text(&change.pair.key), text(&change.pair.value));
        }
    }
}

async fn issue(client: &Client) -> Result {
    let session = client.session(Duration::from_mins(1)).await?;
    let mut input = BufReader::new(stdin()).lines();
    while let Some(name) = input.next_line().await? {
        let lock = session.lock("app/lock").await?;
        let number = client.increment("app/counter", 1).await?;
        let put = txn::put(format!("app/tickets/{number}"), name);
        client.fenced(lock.fence(), vec![put]).await?;
        lock.unlock().await?;
    }
    Ok(session.close().await?)
}
