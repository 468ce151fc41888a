//! Tests that every command accepts valid certificate, key and CA files, and reports the real cause for
//! invalid ones.

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair,
};

use super::{Authority, P256, P521, openssl, openssl_certificate, openssl_version_1, self_signed, signed_by};
use crate::support::{TempDir, free_ports, keygen, run};

const ACCEPTED: &str = "they refer to are valid";

/// A command line with placeholders for the certificate, key and CA files.
type Place = &'static str;
const PEERS: Place = "config check --name a --cert-file CERT --cert-key-file KEY --ca-file CA";
const REDIS: Place = "config check --name a --key-file cluster.key --redis-cert-file CERT --redis-cert-key-file KEY --redis-ca-file CA";
const ADMIN: Place = "config check --name a --key-file cluster.key --admin-cert-file CERT --admin-cert-key-file KEY --admin-ca-file CA";
const BENCH: Place = "bench --redis ADDRESS --client-cert-file CERT --client-key-file KEY --redis-ca-file CA";
const STATUS: Place =
    "status --admin ADDRESS --client-cert-file CERT --client-key-file KEY --admin-ca-file CA";
const NODE: &[Place] = &[PEERS, REDIS, ADMIN];
const ALL: &[Place] = &[PEERS, REDIS, ADMIN, BENCH, STATUS];

/// Runs the cases. Each consists of the commands, the three files, and a substring of the expected output.
fn check(dir: &TempDir, cases: &[(&[Place], &str, &str)]) {
    keygen(dir, "cluster.key");
    let address = format!("127.0.0.1:{}", free_ports(1));
    let mut wrong = Vec::new();
    for (places, files, expected) in cases {
        let files: Vec<&str> = files.split(' ').collect();
        for place in *places {
            let fill = |word| match word {
                "CERT" => files[0],
                "KEY" => files[1],
                "CA" => files[2],
                "ADDRESS" => &address,
                word => word,
            };
            let args: Vec<&str> = place.split(' ').map(fill).collect();
            let output = run(dir.path(), &args);
            let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if !said.contains(expected) {
                wrong.push(format!("{}: {expected:?} is not in {said}", args.join(" ")));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
}

fn read(dir: &TempDir, name: &str) -> String {
    std::fs::read_to_string(dir.path().join(name)).expect("the file exists")
}

#[test]
fn mangled_pem_is_refused_with_its_line_or_cause() {
    let dir = TempDir::new();
    Authority::new(&dir, "ca").issue(&dir, "a");
    let other = self_signed(&dir, "other", |_| ());
    let (pem, key, ca) = (read(&dir, "a.ca.pem"), read(&dir, "a.ca.key"), read(&dir, "ca.pem"));
    dir.write("saved.pem", &format!("\u{FEFF}Bag Attributes\r\n{}", pem.replace('\n', "\r\n")));
    dir.write("saved.key", &format!("\u{FEFF}{}", key.replace('\n', "\r\n")));
    dir.write("indented.pem", &format!("\n  {}", pem.replace('\n', "\n  ")));
    dir.write("flat.key", &key.replace('\n', " "));
    dir.write("joined.pem", &format!("{}{ca}", other.trim_end()));
    dir.write("marks.pem", &format!("\u{FEFF}{other}\u{FEFF}{ca}"));
    dir.write("disabled.pem", &format!("{other}# {ca}"));
    dir.write("dashes.pem", &format!("\n{}", pem.replace("-----", "\u{2014}\u{2013}")));
    dir.write("flat.pem", &pem.replace('\n', " "));
    dir.write("cut.pem", &pem[..200]);
    dir.write("unended.pem", &format!("{}{ca}", other.replace("-----END CERTIFICATE-----", "")));
    dir.write("typo.pem", &pem.replacen("\nMII", "\nM?I", 1));
    check(
        &dir,
        &[
            (NODE, "saved.pem saved.key ca.pem", ACCEPTED),
            (&[REDIS], "indented.pem a.ca.key ca.pem", "line 2 of the certificate file"),
            (&[REDIS], "a.ca.pem flat.key ca.pem", "line 1 of the key file"),
            (&[PEERS], "a.ca.pem a.ca.key joined.pem", "of the CA file: BEGIN needs a line of its own"),
            (&[PEERS], "a.ca.pem a.ca.key marks.pem", "of the CA file: BEGIN needs a line of its own"),
            (&[PEERS], "a.ca.pem a.ca.key disabled.pem", "not issued by an authority in the CA file"),
            (ALL, "dashes.pem a.ca.key ca.pem", "line 2 of the certificate file"),
            (&[REDIS], "a.ca.pem a.ca.key flat.pem", "line 1 of the CA file"),
            (&[REDIS], "a.ca.pem a.ca.key unended.pem", "line 1 of the CA file"),
            (&[REDIS], "cut.pem a.ca.key ca.pem", "has no END line"),
            (&[REDIS], "typo.pem a.ca.key ca.pem", "Base64 text in the certificate file is damaged"),
        ],
    );
}

#[test]
fn mistaken_certificate_files_are_accepted_or_explained() {
    let dir = TempDir::new();
    let ca = Authority::new(&dir, "ca");
    ca.issue_until(&dir, "a", 2020);
    let issue = |name: &str, change: &dyn Fn(&mut CertificateParams)| {
        let (mut params, key) =
            (CertificateParams::new(["a".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        change(&mut params);
        let certificate = params.signed_by(&key, &ca.issuer).unwrap();
        dir.write(&format!("{name}.pem"), &certificate.pem());
        dir.write(&format!("{name}.key"), &key.serialize_pem());
        std::fs::write(dir.path().join(format!("{name}.der")), certificate.der()).unwrap();
        std::fs::write(dir.path().join(format!("{name}.key.der")), key.serialize_der()).unwrap();
    };
    issue("good", &|_| ());
    issue("common", &|params| {
        params.subject_alt_names.clear();
        params.distinguished_name.push(DnType::CommonName, "a");
    });
    issue("server", &|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    issue("early", &|params| params.not_before = rcgen::date_time_ymd(2999, 1, 1));
    issue("issuer", &|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    // An identifier made from a UUID has a part that exceeds 32 bits.
    issue("uuid", &|params| {
        params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 25, u64::MAX], vec![5, 0]));
    });
    self_signed(&dir, "a", |_| ());
    self_signed(&dir, "ancient", |params| params.not_before = rcgen::date_time_ymd(1950, 1, 1));

    let [root_key, middle_key, leaf_key] = [(); 3].map(|()| KeyPair::generate().unwrap());
    let [root, middle] = ["root", "middle"].map(|name| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    });
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap().pem();
    let leaf = CertificateParams::new(["a".to_owned()]).unwrap();
    let leaf_pem = leaf.signed_by(&leaf_key, &Issuer::new(middle, middle_key)).unwrap().pem();
    dir.write("root.pem", &root_pem);
    dir.write("leaf.pem", &leaf_pem);
    dir.write("reversed.pem", &format!("{root_pem}{middle_pem}{leaf_pem}{}", leaf_key.serialize_pem()));

    check(
        &dir,
        &[
            (NODE, "reversed.pem reversed.pem root.pem", ACCEPTED),
            (NODE, "a.pem a.key a.pem", ACCEPTED),
            (NODE, "uuid.pem uuid.key ca.pem", ACCEPTED),
            (&[REDIS], "good.pem good.key ancient.pem", ACCEPTED),
            (ALL, "good.key good.pem ca.pem", "the certificate file holds a private key"),
            (ALL, "good.pem good.pem ca.pem", "the key file holds a certificate"),
            (ALL, "good.pem good.key good.key", "the CA file holds a private key"),
            (ALL, "good.pem a.key ca.pem", "does not belong to the certificate"),
            (ALL, "good.der good.key ca.pem", "openssl x509 -inform der"),
            (ALL, "good.pem good.key.der ca.pem", "openssl pkey -inform der"),
            (&[PEERS], "leaf.pem reversed.pem root.pem", "intermediate certificates"),
            (&[PEERS], "good.pem good.key good.pem", "in place of the authority that issued it"),
            (&[PEERS], "common.pem common.key ca.pem", "subjectAltName=DNS:a"),
            (&[PEERS], "server.pem server.key ca.pem", "extendedKeyUsage lacks clientAuth"),
            (&[PEERS], "a.ca.pem a.ca.key ca.pem", "expired at 2020-01-01T00:00:00Z"),
            (&[PEERS], "early.pem early.key ca.pem", "not valid before 2999-01-01T00:00:00Z"),
            (&[PEERS], "issuer.pem issuer.key ca.pem", "CA:FALSE"),
        ],
    );
}

#[test]
#[ignore = "needs openssl"]
fn unsupported_certificates_and_keys_are_explained() {
    let dir = TempDir::new();
    let by_ca = signed_by("ca");
    for (name, key, options) in [
        ("ca", P256, String::new()),
        ("ca521", P521, String::new()),
        ("ca1024", "rsa:1024", String::new()),
        ("good", P256, by_ca.clone()),
        ("p521", P521, by_ca.clone()),
        ("ed448", "ed448", by_ca.clone()),
        ("small", "rsa:1024", by_ca.clone()),
        ("pss", "rsa-pss -pkeyopt rsa_keygen_bits:1024", by_ca.clone()),
        ("explicit", &format!("{P256} -pkeyopt ec_param_enc:explicit"), by_ca.clone()),
        ("sha1", P256, format!("{by_ca} -sha1")),
        ("sha512", P256, format!("{by_ca} -sha512")),
        ("under521", P256, signed_by("ca521")),
    ] {
        openssl_certificate(&dir, name, key, &options);
    }
    openssl_version_1(&dir);
    openssl(&dir, "pkey -in good.key -aes128 -passout pass:sesame -out locked.key");
    openssl(&dir, "ec -in good.key -aes128 -passout pass:sesame -out legacy.key");
    openssl(&dir, "ec -in p521.key -out sec1.key");
    openssl(&dir, "rsa -in small.key -traditional -out pkcs1.key");
    openssl(&dir, "req -new -key good.key -subj /CN=a -out request.pem");
    openssl(&dir, "pkcs12 -export -in good.pem -inkey good.key -passout pass: -out good.p12");
    dir.write("bundle.pem", &(read(&dir, "ca521.pem") + &read(&dir, "ca.pem")));
    check(
        &dir,
        &[
            (NODE, "good.pem good.key bundle.pem", ACCEPTED),
            (&[REDIS, ADMIN], "v1.pem v1.key ca.pem", ACCEPTED),
            (&[REDIS], "v1.pem good.key ca.pem", "does not belong to the certificate"),
            (&[PEERS], "v1.pem v1.key ca.pem", "X.509 version 1"),
            (ALL, "p521.pem p521.key ca.pem", "P-521"),
            (&[REDIS], "p521.pem sec1.key ca.pem", "P-521"),
            (ALL, "ed448.pem ed448.key ca.pem", "Ed448"),
            (ALL, "small.pem small.key ca.pem", "1024-bit RSA"),
            (&[REDIS], "small.pem pkcs1.key ca.pem", "1024-bit RSA"),
            (ALL, "pss.pem pss.key ca.pem", "RSA-PSS"),
            (&[REDIS], "explicit.pem explicit.key ca.pem", "explicit curve parameters"),
            (ALL, "good.pem locked.key ca.pem", "is encrypted"),
            (&[REDIS], "good.pem legacy.key ca.pem", "is encrypted"),
            (&[REDIS], "request.pem good.key ca.pem", "signing request"),
            (&[REDIS], "good.p12 good.p12 ca.pem", "openssl pkcs12"),
            (ALL, "good.pem good.key ca521.pem", "P-521"),
            (&[REDIS], "good.pem good.key ca1024.pem", "1024-bit RSA"),
            (&[PEERS], "under521.pem under521.key bundle.pem", "P-521"),
            (&[PEERS], "sha1.pem sha1.key ca.pem", "SHA-1"),
            (&[PEERS], "sha512.pem sha512.key ca.pem", "ECDSA with SHA-512"),
        ],
    );
}
