//! Tests `folio admin` and `folio completions`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::thread::JoinHandle;

use folio::Server;

use super::support::Shell;

/// Runs `folio` with the space-separated `arguments`. Returns its exit code, its output and its errors.
fn folio(arguments: &str, variables: &[(&str, &str)]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(arguments.split(' ')).env_remove("FOLIO_TOKEN").env_remove("PULSAR_CLIENT_CONF");
    let output = command.envs(variables.iter().copied()).output().unwrap();
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), out, errors)
}

fn admin(server: &Server, arguments: &str) -> (i32, String, String) {
    folio(&format!("admin --admin-url http://{} {arguments}", server.http_address()), &[])
}

#[track_caller]
fn succeed(server: &Server, arguments: &str) -> String {
    let (code, output, errors) = admin(server, arguments);
    assert_eq!(code, 0, "{arguments}: {errors}");
    output
}

/// Starts a server that answers `count` requests with `status` and `headers`, and returns their heads.
fn mock(count: usize, status: &'static str, headers: String) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = move || {
        let mut heads = String::new();
        for stream in listener.incoming().take(count) {
            let mut stream = BufReader::new(stream.unwrap());
            while stream.read_line(&mut heads).unwrap() > "\r\n".len() {}
            write!(stream.get_mut(), "HTTP/1.1 {status}\r\n{headers}content-length: 0\r\n\r\n").unwrap();
            // Closing with an unread body would reset the connection.
            let _drained = std::io::copy(&mut stream, &mut std::io::sink());
        }
        heads
    };
    (url, std::thread::spawn(serve))
}

#[test]
fn a_set_up_script_runs() {
    let server = Server::builder().in_memory().unwrap();
    for (command, output) in [
        ("brokers healthcheck", "ok\n"),
        ("tenants create shop -r owner", ""),
        ("namespaces create shop/eu", ""),
        ("namespaces set-message-ttl shop/eu -ttl 2m", ""),
        ("topics create-partitioned-topic shop/eu/events -p 2", ""),
        ("topics list-partitioned-topics shop/eu", "persistent://shop/eu/events\n"),
        ("topicPolicies get-message-ttl shop/eu/events", "null\n"),
        ("topicPolicies get-message-ttl shop/eu/events -ap", "120\n"),
        (
            "tenants get shop",
            "{\n  \"adminRoles\" : [ \"owner\" ],\n  \"allowedClusters\" : [ \"standalone\" ]\n}\n",
        ),
    ] {
        assert_eq!(succeed(&server, command), output, "{command}");
    }
    let (code, output, errors) = admin(&server, "tenants create shop");
    assert!((code, &*output) == (1, "") && errors.starts_with("HTTP 409 Conflict\n\nReason: "), "{errors}");
    assert_eq!(admin(&server, "tenants create").0, 1);
}

#[test]
fn a_backlog_can_be_peeked_at_skipped_and_reset() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t -p colour=red", b"one\ntwo\n").0, 0);
    let peek = || succeed(&shell.server, "topics peek-messages t -s keep -n 5");
    let both = peek();
    assert!(both.contains("\ncolour    red\n") && both.matches("Message ID: ").count() == 2, "{both}");
    assert!(both.contains(&format!("|00000000|{:49}|{:16}|", " 6f 6e 65", "one")), "{both}");
    succeed(&shell.server, "topics skip t -s keep -n 1");
    assert!(both.ends_with(&peek()) && !peek().contains("|one"));
    succeed(&shell.server, "topics clear-backlog t -s keep");
    assert_eq!(peek(), "");
    succeed(&shell.server, "topics reset-cursor t -s keep -m earliest");
    assert_eq!(peek(), both);
}

#[test]
fn peek_messages_creates_no_subscription() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t", b"one\n").0, 0);
    let subscriptions = succeed(&shell.server, "topics subscriptions t");

    let (code, output, errors) = admin(&shell.server, "topics peek-messages t -s missing");
    assert_eq!((code, output.as_str()), (1, ""));
    assert!(errors.contains("has no subscription"), "{errors}");
    assert_eq!(succeed(&shell.server, "topics subscriptions t"), subscriptions);
}

#[test]
fn a_refused_command_exits_with_1_and_names_the_cause() {
    let server = Server::builder().in_memory().unwrap();
    succeed(&server, "topics create-partitioned-topic split -p 2");

    for (command, status) in [
        ("topics delete missing", "HTTP 404"),
        ("topics delete split", "HTTP 409"),
        ("topics peek-messages missing -s billing", "HTTP 404"),
    ] {
        let (code, output, errors) = admin(&server, command);
        assert_eq!((code, output.as_str()), (1, ""), "{command}");
        assert!(errors.starts_with(status) && errors.contains("Reason: "), "{command}: {errors}");
    }
}

#[test]
fn a_key_that_is_given_twice_is_refused() {
    let server = Server::builder().in_memory().unwrap();
    succeed(&server, "topics create t -m a=0 -m b=0");

    let (code, _, errors) = admin(&server, "topics update-properties t -p a=1 -p a=2");
    assert!(code == 1 && errors.contains(r#"--property has the key "a" twice"#), "{errors}");
    assert_eq!(succeed(&server, "topics get-properties t"), "a    0\nb    0\n");
}

#[test]
fn a_redirect_is_followed_with_the_body() {
    let server = Server::builder().in_memory().unwrap();
    let location = format!(
        "location: http://{}/admin/v2/persistent/public/default/p/partitions\r\n",
        server.http_address()
    );
    let (url, _) = mock(1, "307 Temporary Redirect", location);
    assert_eq!(folio(&format!("admin --admin-url {url} topics create-partitioned-topic p -p 3"), &[]).0, 0);
    assert!(succeed(&server, "topics get-partitioned-topic-metadata p").contains("\"partitions\" : 3"));

    let (url, heads) = mock(20, "307 Temporary Redirect", "location: /again\r\n".to_owned());
    let (code, _, errors) =
        folio(&format!("admin --admin-url {url} tenants list"), &[("FOLIO_TOKEN", "a.b")]);
    assert!(code == 1 && errors.contains("redirected 20 times"), "{errors}");
    assert_eq!(heads.join().unwrap().matches("Bearer a.b\r\n").count(), 20);
}

#[test]
fn options_override_the_token_variable_which_overrides_client_conf() {
    let folder = tempfile::tempdir().unwrap();
    let [conf, token] =
        ["client.conf", "token"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    fs::write(&token, "\u{feff}file\r\n").unwrap();
    let basic = "--auth-plugin org.apache.pulsar.client.impl.auth.AuthenticationBasic --auth-params userId:a,password:b ";
    for (options, variable, expected) in [
        ("", "", "Bearer conf"),
        ("", "variable", "Bearer variable"),
        ("--auth-params token:option ", "variable", "Bearer option"),
        (&*format!("--token-file {token} "), "variable", "Bearer file"),
        (basic, "", "Basic YTpi"),
    ] {
        let (url, head) = mock(1, "200 OK", String::new());
        let plugin = "org.apache.pulsar.client.impl.auth.AuthenticationToken";
        fs::write(
            &conf,
            format!("\u{feff}webServiceUrl={url}/ \r\nauthPlugin={plugin}\r\nauthParams=token:conf\r\n"),
        )
        .unwrap();
        let variables = [("PULSAR_CLIENT_CONF", &*conf), ("FOLIO_TOKEN", variable)];
        assert_eq!(
            folio(&format!("admin {options}tenants list"), &variables),
            (0, String::new(), String::new())
        );
        let head = head.join().unwrap();
        assert!(
            head.starts_with("GET /admin/v2/tenants ") && head.contains(&format!(": {expected}\r\n")),
            "{head}"
        );
    }
}

#[test]
fn a_certificate_must_be_trusted_unless_that_is_waived() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] =
        ["cert", "key"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&certificate, issued.cert.pem()).unwrap();
    fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let settings =
        [("webServicePortTls", "0"), ("tlsCertificateFilePath", &*certificate), ("tlsKeyFilePath", &*key)];
    let builder =
        settings.iter().try_fold(Server::builder(), |builder, (key, value)| builder.set(key, value));
    let server = builder.unwrap().in_memory().unwrap();
    let url = format!("https://{}", server.https_address().unwrap());
    let list = |option: &str| folio(&format!("admin --admin-url {url} {option} clusters list"), &[]);
    assert_eq!(list(&format!("--tls-trust-cert-path {certificate}")).1, "standalone\n");
    assert_eq!(list("--tls-allow-insecure").1, "standalone\n");
    let (code, _, errors) = list("--tls-allow-insecure=false");
    assert!(code == 1 && errors.contains("TLS failed"), "{errors}");
}

#[test]
fn completions_cover_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let (code, script, _) = folio(&format!("completions {shell}"), &[]);
        let words = ["serve", "idle-timeout", "admin-url", "set-retention"];
        // The script for fish has no options below the second level.
        assert_eq!(script.contains("messageTTL"), shell != "fish");
        assert!(code == 0 && words.iter().all(|word| script.contains(word)), "{shell}");
    }
}
