//! A cluster behind a load balancer.

use std::net::{TcpListener, TcpStream};
use std::{io, thread};

use hstore_harness::world::*;

/// Passes each connection to the next of `backends`, until the test process ends.
fn balance(backends: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for (client, backend) in listener.incoming().flatten().zip(backends.iter().cycle()) {
            let server = TcpStream::connect(backend).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                to.set_nodelay(true).unwrap();
                thread::spawn(move || {
                    let _closed = io::copy(&mut from, &mut to);
                    let _closed = to.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
    address
}

#[test]
fn doctor_examines_every_member_through_a_load_balancer() {
    for is_hidden in [false, true] {
        let world = World::new();
        let flags = || {
            if is_hidden {
                format!("--advertise-client {}", closed_address())
            } else {
                String::new()
            }
        };
        let first = world.start("n1", &flags());
        let listening = |name| world.addresses(name).client.to_string();
        let _others = ["n2", "n3"].map(|name| {
            world
                .launch(name, format!("join {} {}", listening("n1"), flags()))
                .ready()
        });
        let address = balance(["n1", "n2", "n3"].map(listening).into());
        until("doctor finds nothing", || {
            let output = world.cli(format!("-h {address} doctor"));
            assert!(
                !output.stdout.contains("stranger") && !output.stdout.contains("restart"),
                "{output:?}"
            );
            (output.code == 0 && !output.stdout.contains("not_examined")).then_some(())
        });
        drop(first);
    }
}
