//! `sslmode` and `sslrootcert` trust no more than they do in libpq.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::*;
use crate::shared::postgres::PASSWORD;
use crate::support::keygen;

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a valid name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a certificate")
}

/// Starts a node for each case of URL parameters, environment variables and expected outcome. The outcome is
/// `encrypted`, `plain`, or part of the error message.
fn assert_outcomes(dir: &TempDir, database: &Postgres, cases: &[(&str, &str, &str)]) {
    let (spec, mut wrong) = (Spec::new(dir, "a", &dir.path().join("cluster.key")), Vec::new());
    for (number, (parameters, variables, expected)) in cases.iter().enumerate() {
        configure(dir, &format!("{}?{parameters}", database.url()), &["tls"], "");
        // Each case gets a log of its own.
        let mut spec = spec.clone();
        spec.name = number.to_string();
        let mut node = spec.start_as(|command| {
            // The server's authority is among the system's roots, like a public one.
            command.env("SSL_CERT_FILE", "ca.crt").env("HOME", "nowhere");
            command.envs(variables.split(' ').filter_map(|variable| variable.split_once('=')));
        });
        let outcome = wait_for("it serves or exits", PATIENCE, || {
            if !node.is_running() {
                Ok(node.log())
            } else if node.try_status()?["state"] != "healthy" {
                Err("it starts".into())
            } else {
                Ok(format!("{:?}", node.say("GET tls:1")))
            }
        });
        let is_right = match *expected {
            "encrypted" | "plain" => outcome == format!("{:?}", Reply::bulk(expected)),
            reason => !node.is_running() && outcome.contains(reason) && !outcome.contains(PASSWORD),
        };
        if !is_right {
            wrong.push(format!("{parameters} {variables}: expected {expected}, got {outcome}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn certificates_are_verified_as_by_libpq() {
    let (dir, database) = (TempDir::new(), Postgres::start());
    database.sql(
        "CREATE VIEW tls AS SELECT 1 AS key, CASE WHEN ssl THEN 'encrypted' ELSE 'plain' END AS value
         FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
    );
    let (ours, other, key) = (authority("ours"), authority("other"), KeyPair::generate().unwrap());
    let certificate =
        CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &ours).unwrap();
    keygen(&dir, "cluster.key");
    dir.write("ca.crt", &ours.pem());
    dir.write("other.crt", &other.pem());
    dir.write("client.crt", &certificate.pem());
    dir.write("client.key", &key.serialize_pem());
    std::fs::create_dir_all(dir.path().join("home/.postgresql")).unwrap();
    dir.write("home/.postgresql/root.crt", &other.pem());
    assert_outcomes(&dir, &database, &[("sslmode=require", "", "TLS")]);

    database.encrypt(&certificate.pem(), &key.serialize_pem(), "host all all all md5");
    assert_outcomes(
        &dir,
        &database,
        &[
            ("", "", "encrypted"),
            ("sslmode=allow", "", "plain"),
            ("sslmode=disable&sslrootcert=other.crt", "PGSSLMODE=require", "plain"),
            ("sslmode=require", "", "encrypted"),
            ("sslmode=require&sslrootcert=other.crt", "", "not issued by"),
            ("sslmode=require", "HOME=home", "not issued by"),
            ("sslmode=require&sslrootcert=missing.crt", "", "missing.crt"),
            ("sslmode=verify-ca&sslrootcert=ca.crt", "", "encrypted"),
            ("sslmode=verify-ca&sslrootcert=other.crt", "", "not issued by"),
            ("sslmode=verify-ca", "", "sslrootcert"),
            ("sslmode=verify-ca&sslrootcert=system", "", "verify-full"),
            ("sslmode=verify-full&sslrootcert=ca.crt", "", "is not for 127.0.0.1"),
            ("sslmode=verify-full&sslrootcert=ca.crt&host=localhost&hostaddr=127.0.0.1", "", "encrypted"),
            ("host=localhost", "PGSSLMODE=verify-full PGSSLROOTCERT=other.crt", "not issued by"),
            ("host=localhost&sslrootcert=system", "", "encrypted"),
            ("host=localhost&sslmode=verify-full", "", "encrypted"),
            ("host=localhost&sslmode=verify-full", "HOME=home", "not issued by"),
            ("", "PGSSLROOTCERT=system", "is not for 127.0.0.1"),
            ("", "PGSSLMODE=verify_full", "verify_full"),
            ("sslmode=verify-ca&sslrootcert=ca.crt", "PGSSLCRL=revoked.crl", "PGSSLCRL"),
        ],
    );

    // A self-signed certificate is its own root. It also signs the client's.
    database.encrypt(
        &ours.pem(),
        &ours.key().serialize_pem(),
        "hostssl all all all md5 clientcert=verify-ca",
    );
    assert_outcomes(
        &dir,
        &database,
        &[
            ("sslmode=verify-ca&sslrootcert=ca.crt&sslcert=client.crt&sslkey=client.key", "", "encrypted"),
            ("sslmode=allow", "PGSSLCERT=client.crt PGSSLKEY=client.key", "encrypted"),
            ("sslmode=verify-ca&sslrootcert=other.crt", "", "sslrootcert"),
            ("", "", "client certificate"),
        ],
    );
}
