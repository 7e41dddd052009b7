//! Tests control characters in output, and the encodings of files.

use std::process::Command;

use folio::Server;

use super::support::Shell;

/// Runs `folio` in `folder`, with the space-separated `arguments`. It must succeed. Returns its output.
#[track_caller]
fn run(folder: &std::path::Path, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(arguments.split(' ')).env_remove("FOLIO_TOKEN").env_remove("PULSAR_CLIENT_CONF");

    let output = command.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn admin_commands_escape_control_characters() {
    const TEXT: &str = "a\u{1b}[31m\u{9b}2J\u{7f}é";
    let shell = Shell::new();
    let url = format!("http://{}", shell.server.http_address());
    let topics = |arguments: &str| run(".".as_ref(), &format!("admin --admin-url {url} topics {arguments}"));

    assert_eq!(shell.run(&format!("produce t --property colour={TEXT} -m x"), b"").0, 0);
    topics(&format!("create-subscription t -s {TEXT}"));
    topics(&format!("update-properties t -p colour={TEXT}"));

    for command in ["peek-messages t -s keep", "subscriptions t", "get-properties t", "stats t"] {
        let output = topics(command);
        assert!(output.contains(r"a\u001b[31m\u009b2J\u007fé"), "{command}: {output:?}");
        assert!(!output.contains(|char: char| char.is_control() && char != '\n'), "{command}: {output:?}");
    }
}

#[test]
fn schemas_tokens_keys_and_certificates_can_be_utf16() {
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let folder = tempfile::tempdir().unwrap();
        let folio = |arguments: &str| run(folder.path(), arguments);
        let write = |name: &str, text: &str| {
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let path = folder.path().join(name);
            std::fs::write(&path, text.encode_utf16().flat_map(unit).collect::<Vec<_>>()).unwrap();
            path.to_str().unwrap().to_owned()
        };

        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let mut builder = Server::builder();
        for (key, value) in [
            ("brokerServicePortTls", "0"),
            ("webServicePortTls", "0"),
            ("tlsCertificateFilePath", &write("cert", &issued.cert.pem())),
            ("tlsKeyFilePath", &write("key", &issued.signing_key.serialize_pem())),
            ("authenticationEnabled", "true"),
            ("superUserRoles", "app"),
            ("tokenPublicKey", &write("public", &issued.signing_key.public_key_pem())),
            ("tokenPublicAlg", "ES384"),
        ] {
            builder = builder.set(key, value).unwrap();
        }
        let server = builder.in_memory().unwrap();

        write("token", &folio("token create --private-key key --subject app"));
        let files = "--trust-file cert --token-file token";
        folio(&format!("produce t -m x --url pulsar+ssl://{} {files}", server.tls_address().unwrap()));

        write("schema", r#"{"type": "STRING", "schema": "", "properties": {"owner": "Zoë 🦀"}}"#);
        let schemas =
            format!("admin --admin-url https://{} {files} schemas", server.https_address().unwrap());
        folio(&format!("{schemas} upload t -f schema"));
        assert!(folio(&format!("{schemas} get t")).contains("Zoë 🦀"));
    }
}
