//! Servers that belong to one test. They are killed when dropped.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use folio_sync::Mutex;
use folio_test_support::wait_until;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

use super::variable;

/// Returns a free port after those of the shared servers, and so below the ephemeral range.
pub(super) fn free_port() -> u16 {
    static LAST: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(100));
    let (mut last, first) = (LAST.lock(), variable("FOLIO_SERVERS_PORT").parse::<u16>().unwrap());
    loop {
        *last += 1;
        if TcpListener::bind(("127.0.0.1", first + *last)).is_ok() {
            return first + *last;
        }
    }
}

fn program(name: &str) -> Command {
    let mut command = Command::new(Path::new(&variable("FOLIO_CLUSTER_BIN")).join(name));
    command.env_clear().stdin(Stdio::null());
    command
}

pub(super) struct Server {
    pub(super) url: String,
    port: u16,
    command: Command,
    child: Child,
    folder: TempDir,
}

impl Server {
    fn start(mut command: Command, scheme: &str, port: u16, folder: TempDir) -> Self {
        let log = File::create(folder.path().join("log")).unwrap();
        command.current_dir(folder.path()).stdout(log.try_clone().unwrap()).stderr(log);
        let child = command.spawn().unwrap();
        let mut server = Self { url: format!("{scheme}://127.0.0.1:{port}"), port, command, child, folder };
        server.wait_for_port();
        server
    }

    fn wait_for_port(&mut self) {
        wait_until("the server listens", || {
            let log = || fs::read_to_string(self.folder.path().join("log")).unwrap();
            assert!(self.child.try_wait().unwrap().is_none(), "the server has exited: {}", log());
            TcpStream::connect(("127.0.0.1", self.port)).is_ok()
        });
    }

    pub(super) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub(super) fn restart(&mut self) {
        self.kill();
        self.child = self.command.spawn().unwrap();
        self.wait_for_port();
    }

    pub(super) fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Runs etcdctl against this member, and returns its output if it succeeds.
    pub(super) fn try_etcdctl(&self, arguments: &str) -> Result<String, String> {
        let mut command = program("etcdctl");
        command.args(["--endpoints", &self.url, "--dial-timeout=30s", "--command-timeout=30s"]);
        let output = command.args(arguments.split(' ')).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub(super) fn etcdctl(&self, arguments: &str) -> String {
        self.try_etcdctl(arguments).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts an etcd cluster, with the given extra arguments for each member.
pub(super) fn start_etcd<const N: usize>(scheme: &str, arguments: &[String]) -> [Server; N] {
    let peers = [(); N].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let cluster: Vec<_> = peers.iter().enumerate().map(|(index, peer)| format!("e{index}={peer}")).collect();
    std::array::from_fn(|index| {
        let (port, mut command) = (free_port(), program("etcd"));
        let url = format!("{scheme}://127.0.0.1:{port}");
        command.args(["--name", &format!("e{index}"), "--data-dir=data", "--pre-vote"]);
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peers[index], "--initial-advertise-peer-urls", &peers[index]]);
        command.args(["--initial-cluster", &cluster.join(",")]).args(arguments);
        Server::start(command, scheme, port, TempDir::new().unwrap())
    })
}

/// Starts `minio` with the shared server's bucket name and credentials, and with TLS if `pki` is given.
pub(super) fn start_minio(pki: Option<&Pki>) -> Server {
    let (port, folder, mut command) = (free_port(), TempDir::new().unwrap(), program("minio"));
    let certificates = folder.path().join("certs");
    fs::create_dir_all(folder.path().join("data").join(variable("FOLIO_BUCKET"))).unwrap();
    fs::create_dir(&certificates).unwrap();
    if let Some(pki) = pki {
        fs::copy(pki.path("server.pem"), certificates.join("public.crt")).unwrap();
        fs::copy(pki.path("server.key"), certificates.join("private.key")).unwrap();
    }
    command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CALLHOME_ENABLE", "off")]);
    command.env("HOME", folder.path()).env("MINIO_ROOT_USER", variable("AWS_ACCESS_KEY_ID"));
    command.env("MINIO_ROOT_PASSWORD", variable("AWS_SECRET_ACCESS_KEY"));
    command.args(["server", "--quiet", "--certs-dir=certs", &format!("--address=127.0.0.1:{port}"), "data"]);
    Server::start(command, if pki.is_some() { "https" } else { "http" }, port, folder)
}

/// A private CA `ca.pem`, and the `.pem` and `.key` files of a `server` and a `client` at 127.0.0.1.
pub(super) struct Pki(TempDir);

impl Pki {
    pub(super) fn new() -> Self {
        Self::with_signer(IsCa::Ca(BasicConstraints::Unconstrained))
    }

    /// Returns files in which `ca.pem` has signed the others, although it is not an authority's certificate.
    pub(super) fn without_authority() -> Self {
        Self::with_signer(IsCa::ExplicitNoCa)
    }

    /// Returns files in which `ca.pem` is the server's own certificate.
    pub(super) fn pinned() -> Self {
        let pki = Self(TempDir::new().unwrap());
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(pki.path("ca.pem"), issued.cert.pem()).unwrap();
        fs::write(pki.path("server.pem"), issued.cert.pem()).unwrap();
        fs::write(pki.path("server.key"), issued.signing_key.serialize_pem()).unwrap();
        pki
    }

    /// Returns files in which `ca.pem` is the server's own certificate, which an authority has issued.
    pub(super) fn pinned_issued() -> Self {
        let pki = Self::new();
        fs::copy(pki.path("server.pem"), pki.path("ca.pem")).unwrap();
        pki
    }

    fn with_signer(is_ca: IsCa) -> Self {
        let pki = Self(TempDir::new().unwrap());
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        params.distinguished_name.push(DnType::CommonName, super::fresh_prefix());
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        fs::write(pki.path("ca.pem"), ca.pem()).unwrap();
        for name in ["server", "client"] {
            let (mut params, key) =
                (CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(), KeyPair::generate().unwrap());
            params.distinguished_name.push(DnType::CommonName, name);
            fs::write(pki.path(&format!("{name}.pem")), params.signed_by(&key, &ca).unwrap().pem()).unwrap();
            fs::write(pki.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        }
        pki
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}
