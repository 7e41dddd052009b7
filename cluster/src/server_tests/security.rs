//! TLS and authentication.

use std::process::Command;
use std::time::Duration;

use folio_test_support::wait_until;
use tokio::time::sleep;

use super::servers::{Pki, Server, start_etcd, start_minio};
use super::{assert_all_refused, assert_refused, builder, builder_with, fresh_prefix, put, retry, variable};
use crate::kv::{KvError, Txn};
use crate::s3::Variables;
use crate::threads::Threads;

fn etcd_with_tls(pki: &Pki) -> Server {
    let files = [("cert-file", "server.pem"), ("key-file", "server.key"), ("trusted-ca-file", "ca.pem")];
    let mut arguments = files.map(|(flag, file)| format!("--{flag}={}", pki.path(file).display())).to_vec();
    arguments.push("--client-cert-auth".to_owned());
    let [member] = start_etcd("https", &arguments);
    member
}

#[test]
#[ignore = "needs servers"]
fn etcd_verifies_and_is_verified_by_certificates() {
    let (pki, other) = (Pki::new(), Pki::new());
    let member = etcd_with_tls(&pki);
    let at =
        |url: &str, ca: &Pki| builder_with(&fresh_prefix(), url).etcd_trusted_certificates(ca.path("ca.pem"));
    let with = |url: &str, ca: &Pki, client: &Pki| {
        at(url, ca).etcd_client_certificate(client.path("client.pem"), client.path("client.key"))
    };

    let cluster = with(&member.url, &pki, &pki).connect().unwrap();
    cluster.threads.handle.block_on(async {
        let lease = cluster.kv.grant(Duration::from_secs(600)).await.unwrap();
        cluster.kv.renew(lease).await.unwrap();
    });
    let mismatched =
        at(&member.url, &pki).etcd_client_certificate(pki.path("client.pem"), pki.path("server.key"));
    assert_all_refused([
        (with(&member.url, &other, &pki), &["UnknownIssuer"][..]),
        (with(&member.url.replace("127.0.0.1", "localhost"), &pki, &pki), &["not valid for name"]),
        (with(&member.url, &pki, &other), &[&member.url, "client certificate"]),
        (at(&member.url, &pki), &[&member.url, "client certificate"]),
        (builder_with(&fresh_prefix(), &member.url.replace("https", "http")), &["https://"]),
        (mismatched, &["cannot use the TLS certificates", "KeyMismatch"]),
    ]);
}

#[test]
#[ignore = "needs servers"]
fn renewed_etcd_certificates_are_used_without_a_restart() {
    let (pki, renewed) = (Pki::new(), Pki::new());
    let mut member = etcd_with_tls(&pki);
    let builder = builder_with(&fresh_prefix(), &member.url).etcd_trusted_certificates(pki.path("ca.pem"));
    let builder = builder.etcd_client_certificate(pki.path("client.pem"), pki.path("client.key"));
    let cluster = builder.connect().unwrap();
    for file in ["ca.pem", "server.pem", "server.key", "client.pem", "client.key"] {
        std::fs::copy(renewed.path(file), pki.path(file)).unwrap();
    }
    member.restart();
    cluster.threads.handle.block_on(retry(|| cluster.kv.txn(Txn::always(vec![put("key", "")])))).unwrap();
}

#[test]
#[ignore = "needs servers"]
fn pinned_certificate_verifies_etcd_but_cannot_sign_for_it() {
    let start = |pki: &Pki| {
        let files = [("cert-file", "server.pem"), ("key-file", "server.key")];
        let [member] =
            start_etcd("https", &files.map(|(flag, file)| format!("--{flag}={}", pki.path(file).display())));
        let builder =
            builder_with(&fresh_prefix(), &member.url).etcd_trusted_certificates(pki.path("ca.pem"));
        (member, builder)
    };

    for pinned in [Pki::pinned(), Pki::pinned_issued()] {
        let (_member, builder) = start(&pinned);
        builder.connect().unwrap();
    }

    let forged = Pki::without_authority();
    let (_member, builder) = start(&forged);
    assert_refused(builder, &["UnknownIssuer"]);
}

/// Starts etcd with the users `root`, `writer` and `reader`. Each one's password is its name followed by `-pw`.
fn etcd_with_users(prefix: &str, arguments: &[String]) -> Server {
    let [member] = start_etcd("http", arguments);
    for name in ["root", "writer", "reader"] {
        member.etcdctl(&format!("user add {name}:{name}-pw"));
        member.etcdctl(&format!("role add {name}"));
        member.etcdctl(&format!("user grant-role {name} {name}"));
    }
    member.etcdctl(&format!("role grant-permission writer --prefix readwrite {prefix}/"));
    member.etcdctl(&format!("role grant-permission reader --prefix read {prefix}/"));
    member
}

#[test]
#[ignore = "needs servers"]
fn etcd_password_and_permissions_are_checked_at_start() {
    let prefix = fresh_prefix();
    let member = etcd_with_users(&prefix, &[]);
    member.etcdctl("auth enable");
    let builder = || builder_with(&prefix, &member.url);
    let reader = || builder().etcd_credentials("reader", "reader-pw");
    assert_refused(builder(), &["requires a user name and password"]);
    assert_refused(builder().etcd_credentials("writer", "wrong"), &["invalid user ID or password"]);
    assert_refused(reader(), &["cannot write", "permission denied"]);
    let writer = builder().etcd_credentials("writer", "writer-pw");
    assert_refused(writer.clone().etcd_prefix("/other"), &["cannot read", "/other", "permission denied"]);
    writer.connect().unwrap();
    assert_refused(reader(), &["cannot write", "permission denied"]);
}

#[test]
#[ignore = "needs servers"]
fn etcd_token_is_replaced_when_it_becomes_invalid() {
    let pki = Pki::new();
    let jwt =
        format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=3s", pki.path("client.key").display());
    for argument in ["--auth-token-ttl=3".to_owned(), jwt] {
        let prefix = fresh_prefix();
        let mut member = etcd_with_users(&prefix, &[argument]);
        let cluster =
            builder_with(&prefix, &member.url).etcd_credentials("writer", "writer-pw").connect().unwrap();
        let (kv, runtime) = (&cluster.kv, &cluster.threads.handle);
        let write = || runtime.block_on(retry(|| kv.txn(Txn::always(vec![put("key", "")])))).map(drop);
        let read = || runtime.block_on(retry(|| kv.get("key"))).map(drop);

        member.etcdctl("auth enable");
        assert_eq!(write(), Ok(()), "after authentication was enabled");
        member.etcdctl("--user=root:root-pw role add first");
        assert_eq!(write(), Ok(()), "after a role was added");
        member.etcdctl("--user=root:root-pw role add second");
        assert_eq!(read(), Ok(()), "after a role was added");
        runtime.block_on(async { sleep(Duration::from_secs(5)).await });
        assert_eq!(write(), Ok(()), "after the token expired");
        member.restart();
        assert_eq!(write(), Ok(()), "after a restart");
        member.etcdctl("--user=root:root-pw user revoke-role writer writer");
        assert_eq!(write(), Err(KvError::Denied("permission denied".to_owned())));
    }
}

#[test]
#[ignore = "needs servers"]
fn s3_server_is_verified_by_its_certificate() {
    let (pki, other) = (Pki::new(), Pki::new());
    let minio = start_minio(Some(&pki));
    let trusting =
        |url: &str, ca: &Pki| builder().s3_endpoint(url).s3_trusted_certificates(ca.path("ca.pem"));
    wait_until("MinIO is ready", || trusting(&minio.url, &pki).connect().is_ok());
    assert_refused(trusting(&minio.url, &other), &[&minio.url, "UnknownIssuer"]);
    assert_refused(trusting(&minio.url.replace("127.0.0.1", "localhost"), &pki), &["not valid for name"]);
    assert_refused(builder().s3_endpoint(&minio.url.replace("https", "http")), &["HTTPS"]);
}

#[test]
#[ignore = "needs servers"]
fn pinned_certificate_verifies_s3_but_cannot_sign_for_it() {
    let trusting = |minio: &Server, pki: &Pki| {
        builder().s3_endpoint(&minio.url).s3_trusted_certificates(pki.path("ca.pem"))
    };

    for pinned in [Pki::pinned(), Pki::pinned_issued()] {
        let minio = start_minio(Some(&pinned));
        wait_until("MinIO is ready", || trusting(&minio, &pinned).connect().is_ok());
    }

    let forged = Pki::without_authority();
    let minio = start_minio(Some(&forged));
    assert_refused(trusting(&minio, &forged), &["UnknownIssuer"]);
}

/// Returns the variables of temporary S3 credentials that allow only the given actions.
fn temporary_credentials(actions: &[&str]) -> Variables {
    let statement = format!(r#"{{"Effect":"Allow","Action":{actions:?},"Resource":["arn:aws:s3:::*"]}}"#);
    let policy = format!(r#"Policy={{"Version":"2012-10-17","Statement":[{statement}]}}"#);
    let user = format!("{}:{}", variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY"));
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:sts", "--user", &user]);
    curl.args(["--data", "Action=AssumeRole&Version=2011-06-15", "--data-urlencode", &policy]);
    let reply = String::from_utf8(curl.arg(variable("AWS_ENDPOINT_URL")).output().unwrap().stdout).unwrap();
    let field =
        |name| reply.split(['<', '>']).skip_while(|&part| part != name).nth(1).expect(&reply).to_owned();
    Variables::from([
        ("AWS_ACCESS_KEY_ID".to_owned(), field("AccessKeyId")),
        ("AWS_SECRET_ACCESS_KEY".to_owned(), field("SecretAccessKey")),
        ("AWS_SESSION_TOKEN".to_owned(), field("SessionToken")),
    ])
}

#[test]
#[ignore = "needs servers"]
fn each_missing_s3_permission_fails_the_start() {
    let (threads, mut builder) = (Threads::start().unwrap(), builder());
    builder.s3.credentials = None;
    let needed = [
        ("s3:GetObject", "cannot read"),
        ("s3:PutObject", "cannot write"),
        ("s3:DeleteObject", "cannot delete"),
        ("s3:ListBucket", "cannot list"),
    ];
    let all = needed.map(|(action, _)| action);
    // The first round starts on empty engines, the second on an existing cluster.
    for _ in 0..2 {
        for (missing, expected) in needed {
            let allowed: Vec<_> = all.into_iter().filter(|&action| action != missing).collect();
            let error = builder.open(&threads, &temporary_credentials(&allowed)).err().unwrap().to_string();
            assert!(error.contains(expected) && error.contains("AccessDenied"), "{missing}: {error}");
        }
        builder.open(&threads, &temporary_credentials(&all)).unwrap();
    }
}
