//! Tests of certificates from a private certificate authority instead of a cluster key.

mod files;
mod handshakes;

use std::path::Path;
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

use crate::support::{PATIENCE, Spec, TempDir, eventually, one_line, printed_by, write_keys, written};

/// A certificate authority whose certificate is stored in a file.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    name: &'static str,
}

impl Authority {
    pub(crate) fn new(dir: &TempDir, name: &'static str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        dir.write(&format!("{name}.pem"), &certificate.pem());
        Self { issuer: Issuer::new(params, key), name }
    }

    /// Issues a certificate for `named`, in files named after it.
    pub(crate) fn issue(&self, dir: &TempDir, named: &str) {
        self.issue_until(dir, named, 2999);
    }

    /// Issues a certificate for `named` that expires at the start of `year`.
    pub(crate) fn issue_until(&self, dir: &TempDir, named: &str, year: i32) {
        let mut params = CertificateParams::new([named.to_owned()]).expect("a DNS name");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        dir.write(&format!("{named}.{}.pem", self.name), &certificate.pem());
        dir.write(&format!("{named}.{}.key", self.name), &key.serialize_pem());
    }

    /// Returns the spec of a node called `name` that presents the certificate issued for `named`.
    fn node(&self, dir: &TempDir, name: &str, named: &str) -> Spec {
        let file = |name: String| Path::new(dir.path()).join(name).display().to_string();
        Spec::bare(dir, name)
            .with("--cert-file", &file(format!("{named}.{}.pem", self.name)))
            .with("--cert-key-file", &file(format!("{named}.{}.key", self.name)))
            .with("--ca-file", &file(format!("{}.pem", self.name)))
    }
}

/// Writes `NAME.pem` and `NAME.key` like `openssl req -x509`: self-signed, with `CA:TRUE`.
fn self_signed(dir: &TempDir, name: &str, change: impl FnOnce(&mut CertificateParams)) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a DNS name");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().expect("a key");
    let pem = params.self_signed(&key).expect("a certificate").pem();
    dir.write(&format!("{name}.pem"), &pem);
    dir.write(&format!("{name}.key"), &key.serialize_pem());
    pem
}

fn openssl(dir: &TempDir, args: &str) {
    printed_by(Command::new("openssl").args(args.split_whitespace()).current_dir(dir.path()));
}

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";

/// Writes `NAME.pem` and `NAME.key` for the DNS name `a`, with this kind of key and these further options of `openssl req`.
fn openssl_certificate(dir: &TempDir, name: &str, key: &str, options: &str) {
    let files = format!("-subj /CN={name} -keyout {name}.key -out {name}.pem");
    openssl(dir, &format!("req -x509 -nodes -newkey {key} {files} -addext subjectAltName=DNS:a {options}"));
}

/// Returns the options that make the authority `ca` sign an end-entity certificate.
fn signed_by(ca: &str) -> String {
    format!("-CA {ca}.pem -CAkey {ca}.key -addext basicConstraints=CA:FALSE")
}

/// Writes `v1.pem` and `v1.key`, signed by `ca`. OpenSSL 3.2 and later make version 1 only on request.
fn openssl_version_1(dir: &TempDir) {
    let help = Command::new("openssl").args(["req", "-help"]).output().expect("openssl is installed");
    let request = format!("req -new -nodes -newkey {P256} -subj /CN=a -keyout v1.key");
    if String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-x509v1") {
        return openssl(
            dir,
            &format!("{request} -x509v1 -config /dev/null -CA ca.pem -CAkey ca.key -out v1.pem"),
        );
    }
    openssl(dir, &format!("{request} -out v1.csr"));
    openssl(dir, "x509 -req -in v1.csr -CA ca.pem -CAkey ca.key -out v1.pem");
}

#[test]
fn cluster_admits_only_certificates_of_its_authority() {
    let dir = TempDir::new();
    let ours = Authority::new(&dir, "ours");
    for name in ["alpha", "beta.example"] {
        ours.issue(&dir, name);
    }
    let first = ours.node(&dir, "alpha", "alpha").serve();
    let second = ours.node(&dir, "beta.example", "beta.example").seed(first.spec.peer()).serve();
    let both = ["alpha healthy", "beta.example healthy"];
    for node in [&first, &second] {
        node.wait_members(&both, PATIENCE);
    }
    write_keys(second.addr(), 0..1_000, "x");
    first.wait_contents(&written(0..1_000, "x"), PATIENCE);

    let theirs = Authority::new(&dir, "theirs");
    theirs.issue(&dir, "gamma");
    for stranger in [theirs.node(&dir, "gamma", "gamma"), Spec::keyed(&dir, "delta")] {
        let before = first.refused("unknown_certificate");
        let stranger = stranger.seed(first.spec.peer()).start();
        first.wait_refused("unknown_certificate", before + 1);
        stranger.wait_status(PATIENCE, |_| true);
        assert!(stranger.say("DBSIZE").is_error("LOADING "));
        assert_eq!(first.members().expect("it answers"), both);
    }
}

#[test]
fn certificates_that_do_not_fit_the_node_are_refused() {
    let dir = TempDir::new();
    let (ours, theirs) = (Authority::new(&dir, "ours"), Authority::new(&dir, "theirs"));
    ours.issue(&dir, "alpha");
    ours.issue(&dir, "beta");
    theirs.issue(&dir, "alpha");
    let line = one_line(&ours.node(&dir, "alpha", "beta").run(), 2);
    assert!(line.contains("names beta first") && line.contains("first DNS name is alpha"), "{line}");
    let line = one_line(&ours.node(&dir, "alpha", "missing").run(), 1);
    assert!(line.contains("cannot read the certificate") && line.contains("missing"), "{line}");
    // Use the key of another certificate.
    let swapped = std::fs::read_to_string(dir.path().join("beta.ours.key")).expect("it is there");
    dir.write("alpha.ours.key", &swapped);
    let line = one_line(&ours.node(&dir, "alpha", "alpha").run(), 2);
    assert!(line.contains("does not belong to the certificate"), "{line}");
    dir.write("theirs.pem", "no certificate at all\n");
    let line = one_line(&theirs.node(&dir, "alpha", "alpha").run(), 2);
    assert!(line.contains("CA file"), "{line}");
}

#[test]
fn a_certificate_is_renewed_by_changing_its_files() {
    const IN_2100_MS: u64 = 4_102_444_800_000;
    const IN_2101_MS: u64 = 4_133_980_800_000;
    let dir = TempDir::new();
    let ours = Authority::new(&dir, "ours");
    ours.issue_until(&dir, "alpha", 2100);
    let node = ours.node(&dir, "alpha", "alpha").serve();
    let expires_ms = || node.status()["certificate"]["expires_ms"].as_u64().expect("a time");
    assert_eq!(expires_ms(), IN_2100_MS);

    dir.write("alpha.ours.pem", "-----BEGIN CERTIFICATE-----\nMIIB");
    node.wait_log("keeping the previous certificate");
    assert_eq!(expires_ms(), IN_2100_MS);

    ours.issue_until(&dir, "alpha", 2101);
    eventually("the new certificate is taken", || expires_ms() == IN_2101_MS);
    ours.issue(&dir, "beta");
    let second = ours.node(&dir, "beta", "beta").seed(node.spec.peer()).serve();
    second.wait_members(&["alpha healthy", "beta healthy"], PATIENCE);
}
