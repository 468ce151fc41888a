//! A tolerant PEM parser that also accepts indented, pasted or concatenated files.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::FileError;

const DASHES: &str = "-----";

struct Section {
    /// The section's label, such as `CERTIFICATE`.
    label: String,
    first_line: usize,
    body: Vec<String>,
}

/// Returns the certificates in a file, or `None` if it has no PEM sections. `file` names the file in errors.
pub(super) fn certificates(
    pem: &[u8],
    file: &str,
) -> Result<Option<Vec<CertificateDer<'static>>>, FileError> {
    let sections = sections(pem, file)?;
    let wanted = sections.iter().filter(|section| section.label == "CERTIFICATE");
    let all: Vec<_> = wanted.map(|section| section.decode(file)).collect::<Result<_, _>>()?;
    match sections.last() {
        Some(other) if all.is_empty() => Err(other.in_place_of("a certificate", file)),
        found => Ok(found.map(|_| all)),
    }
}

/// Returns the first private key in a file, or `None` if it has no PEM sections.
pub(super) fn private_key(pem: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, FileError> {
    let file = "the key file";
    let sections = sections(pem, file)?;
    let is_plain_key = |section: &&Section| {
        matches!(section.label.as_str(), "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY")
            && !section.is_encrypted()
    };
    match (sections.iter().find(is_plain_key), sections.last()) {
        (Some(key), _) => key.decode(file).map(Some),
        _ if sections.iter().any(Section::is_encrypted) => Err(FileError::Unusable(
            "the private key is encrypted: remove its passphrase with `openssl pkey -in FILE -out NEW`"
                .to_owned(),
        )),
        (None, Some(other)) => Err(other.in_place_of("a private key for TLS", file)),
        (None, None) => Ok(None),
    }
}

fn sections(pem: &[u8], file: &str) -> Result<Vec<Section>, FileError> {
    let text = String::from_utf8_lossy(pem).replace("\r\n", "\n");
    let mut all = Vec::new();
    let mut open = None::<Section>;
    for (line, number) in text.split(['\r', '\n']).zip(1..) {
        // PEM is ASCII, so any other character is whitespace, invisible, or corruption that is detected
        // below.
        let plain = line.replace(char::is_whitespace, " ").replace(|c: char| !c.is_ascii(), "");
        // `cat` joins two markers if the first file has no final line break.
        for line in plain.replace("----------BEGIN", "-----\n-----BEGIN").lines().map(str::trim) {
            let marker = line.strip_circumfix(DASHES, DASHES);
            let marker = marker.unwrap_or_default().to_ascii_uppercase();
            match (&mut open, marker.strip_prefix("BEGIN ")) {
                (None, Some(label)) if !label.contains('-') => {
                    open = Some(Section { label: label.to_owned(), first_line: number, body: Vec::new() });
                }
                (None, _) if is_damaged_marker(line) => {
                    let problem =
                        "BEGIN needs a line of its own, with five plain hyphens at each end and no quotes";
                    return Err(at_line(number, file, problem));
                }
                (None, _) => {}
                (Some(section), Some(_)) => return Err(section.unfinished(file)),
                (Some(_), None) if line.to_ascii_uppercase().starts_with("-----END ") => {
                    all.extend(open.take());
                }
                (Some(section), None) => section.body.push(line.to_owned()),
            }
        }
    }
    open.map_or(Ok(all), |section| Err(section.unfinished(file)))
}

/// Returns whether a line is a corrupted BEGIN marker. Other text before a marker, such as `#`, is taken to
/// disable the section on purpose.
fn is_damaged_marker(line: &str) -> bool {
    line.trim_start_matches(['-', '"', '\'', ' ']).starts_with("BEGIN ")
        && ["CERTIFICATE", "KEY"].iter().any(|label| line.contains(label))
}

fn at_line(number: usize, file: &str, problem: &str) -> FileError {
    FileError::Unusable(format!("line {number} of {file}: {problem}"))
}

impl Section {
    fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || self.body.iter().any(|line| line.starts_with("DEK-Info:"))
    }

    fn decode<T: PemObject>(&self, file: &str) -> Result<T, FileError> {
        let label = &self.label;
        let base64 = self.body.concat().replace(' ', "");
        let clean = format!("{DASHES}BEGIN {label}{DASHES}\n{base64}\n{DASHES}END {label}{DASHES}\n");
        T::from_pem_slice(clean.as_bytes()).map_err(|_| {
            let is_foreign = |c: char| !c.is_ascii_alphanumeric() && !"+/= ".contains(c);
            let offset = self.body.iter().position(|line| line.contains(is_foreign)).map_or(0, |at| at + 1);
            at_line(self.first_line + offset, file, "the Base64 text is damaged: copy the file again")
        })
    }

    fn unfinished(&self, file: &str) -> FileError {
        at_line(self.first_line, file, "the section that begins here has no END line: copy the whole file")
    }

    fn in_place_of(&self, wanted: &str, file: &str) -> FileError {
        let swapped = "check whether the files are swapped";
        let (found, remedy) = match self.label.as_str() {
            "CERTIFICATE" => ("a certificate", swapped),
            "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => {
                ("one of OpenSSL's own formats", "convert it with `openssl x509 -in FILE -out NEW`")
            }
            "PKCS7" => ("a PKCS #7 bundle", "convert it with `openssl pkcs7 -print_certs -in FILE -out NEW`"),
            "OPENSSH PRIVATE KEY" => ("an SSH key", "give the file that was made for TLS"),
            "DSA PRIVATE KEY" => {
                ("a DSA key", "DSA is not supported, so issue a certificate for a P-256 key")
            }
            label if label.ends_with("REQUEST") => ("a signing request", "have the authority sign it first"),
            label if label.ends_with("PRIVATE KEY") => ("a private key", swapped),
            label if label.ends_with("PUBLIC KEY") => ("a public key", swapped),
            label => (label, swapped),
        };
        FileError::Unusable(format!("{file} holds {found} instead of {wanted}: {remedy}"))
    }
}
