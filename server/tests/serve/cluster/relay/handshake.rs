//! Which connections a broker relays, and which introductions the owner accepts.

use std::net::TcpListener;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use prost::Message as _;

use super::{ENTRY, OWNER, assert_refused, attach, connect_through, connect_to, pair, relaying, settled};
use crate::client::{Client, ID, frame, producer, subscribe};
use crate::cluster::Brokers;

#[test]
fn a_broker_without_the_setting_relays_once_any_member_has_it() {
    let mut brokers = Brokers::start(2);
    assert_refused(&brokers, &brokers.server(OWNER).url(), "has `clusterRelayEnabled`");

    brokers.add_with(relaying);
    connect_through(brokers.server(ENTRY).address(), brokers.server(OWNER).address());

    let brokers = settled(brokers);
    attach(&brokers, &producer(&brokers.topic_on(OWNER, "topic"), ID)).publish(0, b"relayed");
}

#[test]
fn a_broker_without_the_setting_serves_a_client_that_names_an_unknown_address() {
    let brokers = Brokers::start(1);
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = connect_to(&stranger.local_addr().unwrap().to_string());

    let mut client = Client::open(brokers.server(ENTRY).address());
    client.write(&[frame(&connect, &[]), frame(&subscribe("topic", "s", ID), &[])].concat());
    assert!(matches!(client.response(), Command::Connected(_)));
    assert!(matches!(client.response(), Command::Success(_)));

    brokers.producer("topic").publish(0, b"local");
    client.flow(1);
    assert_eq!(client.message().2, b"local");
}

#[test]
fn the_known_members_are_reached_while_etcd_is_not() {
    let (brokers, _) = pair();
    let [entry, owner] = [ENTRY, OWNER].map(|index| brokers.server(index).address());
    connect_through(entry, owner);

    brokers.link(ENTRY).set_etcd_reachable(false);
    // An unknown address makes the entry try to read the list again.
    assert_refused(&brokers, &brokers.server(OWNER).http_address().to_string(), "not a live member");
    connect_through(entry, owner).assert_open();
}

#[test]
fn the_owner_does_not_count_relayed_clients_against_the_address_of_the_relay() {
    let mut brokers = Brokers::start_with(1, relaying);
    brokers.add_with(|builder| builder.set("brokerMaxConnectionsPerIp", "1").unwrap());
    let [entry, owner] = [ENTRY, OWNER].map(|index| brokers.server(index).address());

    let _relayed = [connect_through(entry, owner), connect_through(entry, owner)];
    let _direct = Client::connect(owner);
    let response = Client::open(owner).response();
    assert!(matches!(&response, Command::Error(it) if it.message.contains("PerIp")), "{response:?}");
}

#[test]
fn an_introduction_is_valid_once_for_its_origin_and_its_request() {
    // The test answers at the owner's advertised address, and so receives an introduction that is still unused.
    let advertised = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("pulsar://{}", advertised.local_addr().unwrap());
    let mut brokers = Brokers::start_with(1, relaying);
    brokers.add_with(|builder| builder.set("advertisedListeners", &format!("internal:{url}")).unwrap());
    let owner = brokers.server(OWNER).address();

    let mut client = Client::open(brokers.server(ENTRY).address());
    client.write(&frame(&connect_to(&url), &[]));
    let mut relay = Client(advertised.accept().unwrap().0);
    let greeting = relay.response();
    let challenge = Client::open(owner).request(&greeting);
    let Command::AuthResponse(sent) = relay.request(&challenge) else { panic!("no introduction") };

    let data = sent.response.unwrap().data.unwrap();
    let parts: Vec<_> = data.splitn(3, |byte| b";\n".contains(byte)).collect();
    let [signature, origin, connect] = parts[..] else { panic!("{parts:?}") };
    let present = |origin: &[u8], connect: &[u8]| {
        let data = Some([signature, b";", origin, b"\n", connect].concat());
        let response = Some(message!(command::AuthData { data }));
        let mut relay = Client::open(owner);
        relay.request(&greeting);
        match relay.request(&Command::AuthResponse(message!(command::AuthResponse { response }))) {
            Command::Connected(_) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };

    let mut other_origin: serde_json::Value =
        serde_json::from_slice(&STANDARD.decode(origin).unwrap()).unwrap();
    other_origin["common_name"] = "root".into();
    let other_origin = STANDARD.encode(other_origin.to_string());
    assert!(present(other_origin.as_bytes(), connect).unwrap_err().contains("needs the signature"));

    let mut other_connect = command::Connect::decode(connect).unwrap();
    other_connect.client_version = "other".to_owned();
    assert!(present(origin, &other_connect.encode_to_vec()).unwrap_err().contains("needs the signature"));

    assert_eq!(present(origin, connect), Ok(()));
    assert!(present(origin, connect).unwrap_err().contains("repetition"));
}
