//! Reads PEM files with rustls, and explains those that it cannot use.

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::FileError;

const BEGIN: &str = "-----BEGIN ";
const BYTE_ORDER_MARK: &[u8] = "\u{FEFF}".as_bytes();

/// Returns the certificates in a file, or `None` if it has no PEM sections. `file` names the file in errors.
pub(super) fn certificates(
    pem: &[u8],
    file: &str,
) -> Result<Option<Vec<CertificateDer<'static>>>, FileError> {
    let pem = pem.strip_prefix(BYTE_ORDER_MARK).unwrap_or(pem);
    let label = last_label(pem, file)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.map_err(|_| damaged(file))?;
    match label {
        None => Ok(None),
        Some(label) if all.is_empty() => Err(in_place_of(&label, "a certificate", file)),
        Some(_) => Ok(Some(all)),
    }
}

/// Returns the first private key in a file, or `None` if it has no PEM sections.
pub(super) fn private_key(pem: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, FileError> {
    let file = "the key file";
    let pem = pem.strip_prefix(BYTE_ORDER_MARK).unwrap_or(pem);
    let Some(label) = last_label(pem, file)? else { return Ok(None) };
    PrivateKeyDer::from_pem_slice(pem).map(Some).map_err(|error| match error {
        // The word is in the label of PKCS #8, and in a header of the older formats.
        _ if String::from_utf8_lossy(pem).contains("ENCRYPTED") => FileError::Unusable(
            "the private key is encrypted: remove its passphrase with `openssl pkey -in FILE -out NEW`"
                .to_owned(),
        ),
        Error::NoItemsFound => in_place_of(&label, "a private key for TLS", file),
        _ => damaged(file),
    })
}

/// Returns the label of the last section, such as `CERTIFICATE`. Refuses a section without clean markers, because rustls
/// would silently skip it, or join it to the next one. A `#` disables a section on purpose.
fn last_label(pem: &[u8], file: &str) -> Result<Option<String>, FileError> {
    let at_line =
        |number: usize, problem: &str| FileError::Unusable(format!("line {number} of {file}: {problem}"));
    let mut last = None;
    let mut open_since = None;
    for (line, number) in String::from_utf8_lossy(pem).lines().zip(1..) {
        let is_marker = line.contains("BEGIN ") && (line.contains("CERTIFICATE") || line.contains("KEY"));
        match line.trim_end().strip_circumfix(BEGIN, "-----") {
            Some(_) if open_since.is_some() => break,
            Some(label) if !label.contains('-') => {
                last = Some(label.to_owned());
                open_since = Some(number);
            }
            _ if is_marker && !line.starts_with('#') => {
                let problem = "BEGIN needs a line of its own, with five plain hyphens at each end and nothing around them";
                return Err(at_line(number, problem));
            }
            _ if line.starts_with("-----END ") => open_since = None,
            _ => {}
        }
    }
    match open_since {
        Some(number) => {
            Err(at_line(number, "the section that begins here has no END line: copy the whole file"))
        }
        None => Ok(last),
    }
}

/// The text of rustls's errors is not shown, because it can quote a private key.
fn damaged(file: &str) -> FileError {
    FileError::Unusable(format!("the Base64 text in {file} is damaged: copy the file again"))
}

fn in_place_of(label: &str, wanted: &str, file: &str) -> FileError {
    let swapped = "check whether the files are swapped";
    let (found, remedy) = match label {
        "CERTIFICATE" => ("a certificate", swapped),
        "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => {
            ("one of OpenSSL's own formats", "convert it with `openssl x509 -in FILE -out NEW`")
        }
        "PKCS7" => ("a PKCS #7 bundle", "convert it with `openssl pkcs7 -print_certs -in FILE -out NEW`"),
        "OPENSSH PRIVATE KEY" => ("an SSH key", "give the file that was made for TLS"),
        "DSA PRIVATE KEY" => ("a DSA key", "DSA is not supported, so issue a certificate for a P-256 key"),
        label if label.ends_with("REQUEST") => ("a signing request", "have the authority sign it first"),
        label if label.ends_with("PRIVATE KEY") => ("a private key", swapped),
        label if label.ends_with("PUBLIC KEY") => ("a public key", swapped),
        label => (label, swapped),
    };
    FileError::Unusable(format!("{file} holds {found} instead of {wanted}: {remedy}"))
}
