//! Idle HTTP connections keep no other client out.

use std::io::{Read, Write};

use folio::Server;

use crate::client::{Client, http, server, server_with};

/// Requests the status page, and leaves the connection open.
fn request_status(client: &mut Client) -> std::io::Result<()> {
    client.0.write_all(b"GET /status.html HTTP/1.1\r\nHost: localhost\r\n\r\n")?;

    let mut response = Vec::new();
    let mut buffer = [0; 512];
    while !response.ends_with(b"\r\n\r\nOK") {
        let count = client.0.read(&mut buffer)?;
        if count == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        response.extend(&buffer[..count]);
    }
    Ok(())
}

fn keep_alive_clients(server: &Server, count: usize) -> Vec<Client> {
    let connect = |_| {
        let mut client = Client::open(server.http_address());
        request_status(&mut client).unwrap();
        client
    };
    (0..count).map(connect).collect()
}

#[test]
fn many_keep_alive_clients_are_all_served() {
    let server = server();
    let mut clients = keep_alive_clients(&server, 200);

    assert_eq!(http(&server, "GET", "brokers/health", "").0, 200);
    for client in &mut clients {
        request_status(client).unwrap();
    }
}

#[test]
fn at_the_limit_the_longest_idle_connection_makes_room() {
    // Three connections beyond the 128 that are always allowed.
    let server = server_with(|limits| limits.max_connections = 4);
    let mut clients = keep_alive_clients(&server, 131);
    request_status(&mut clients[0]).unwrap();
    // A connection is not evicted in its first second.
    std::thread::sleep(std::time::Duration::from_secs(1));

    assert_eq!(http(&server, "GET", "brokers/health", "").0, 200);
    assert!(request_status(&mut clients[1]).is_err());
    request_status(&mut clients[0]).unwrap();
    Client::producer(&server, "orders").publish(0, b"HTTP clients leave room for this one");
}
