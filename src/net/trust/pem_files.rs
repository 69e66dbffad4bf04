//! Reads and writes PEM files. Their size is limited, and private keys are created with permissions
//! for their owner only.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;

use super::identity::IdentityError;
use quorate_core::text::{FileError, content_lines, other_format, read_limited};

/// Why a file with certificates or keys could not be read or written.
///
/// Each message is complete: it contains the `reason`, which is not reported again as its source.
#[derive(Debug, Error)]
pub enum PemFileError {
    /// An error of the operating system.
    #[error("cannot {action} {}: {reason}", path.display())]
    Io {
        /// The operation: `read`, `create`, ...
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        reason: io::Error,
    },
    /// The file is much too large for a PEM file.
    #[error("{} is longer than {PEM_BYTES_MAX} bytes: is it a PEM file?", path.display())]
    TooLong {
        /// Which file.
        path: PathBuf,
    },
    /// A private key that other users may access.
    #[error(
        "private key {path} is accessible to other users (mode {mode:04o}): run `chmod 600 {path}`; if they \
         may have read it, issue a new one",
        path = path.display()
    )]
    Exposed {
        /// Which file.
        path: PathBuf,
        /// The permission bits of the file.
        mode: u32,
    },
    /// A file that would have been overwritten.
    #[error("{} exists already and is not overwritten", path.display())]
    Exists {
        /// Which file.
        path: PathBuf,
    },
    /// Not PEM.
    #[error("{} is not a PEM file: it is {reason}", path.display())]
    NotPem {
        /// Which file.
        path: PathBuf,
        /// What the file contains instead of PEM. The parser's own errors are not used, because they may quote a key.
        reason: &'static str,
    },
    /// A private key that needs a passphrase.
    #[error("the private key in {} is encrypted: decrypt it with `openssl pkey`", path.display())]
    Encrypted {
        /// Which file.
        path: PathBuf,
    },
    /// PEM without a certificate in it.
    #[error("{} holds no certificate (`BEGIN CERTIFICATE`)", path.display())]
    NoCertificate {
        /// Which file.
        path: PathBuf,
    },
    /// PEM without a private key in it.
    #[error("{} holds no private key (`BEGIN PRIVATE KEY`)", path.display())]
    NoKey {
        /// Which file.
        path: PathBuf,
    },
    /// PEM without a revocation list in it.
    #[error("{} holds no revocation list (`BEGIN X509 CRL`)", path.display())]
    NoRevocationList {
        /// Which file.
        path: PathBuf,
    },
    /// Not a revocation list.
    #[error("{} holds a revocation list that cannot be read", path.display())]
    BrokenRevocationList {
        /// Which file.
        path: PathBuf,
    },
    /// A certificate without a valid identity.
    #[error("{}: {reason}", path.display())]
    Certificate {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        reason: IdentityError,
    },
}

impl PemFileError {
    pub(crate) fn certificate(path: &Path) -> impl Fn(IdentityError) -> Self {
        move |reason| Self::Certificate {
            path: path.to_owned(),
            reason,
        }
    }
}

/// What to do with a file that is already there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// Keep it and fail.
    Keep,
    /// Replace it atomically.
    Replace,
}

/// Who may read a new file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Readers {
    Owner,
    Anyone,
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, PemFileError> {
    let file = File::open(path).map_err(failed("read", path))?;
    read_bounded(file, path)
}

/// Reads the certificate chain of a file.
pub fn load_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
    certificates(&read(path)?, path)
}

/// Reads the private key of a file. Fails if other users may access the file.
pub fn load_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemFileError> {
    private_key(&read_key(path)?, path)
}

/// Reads a private key, but refuses one that other users may access. A file of our own user may
/// have mode 0600 at most. A file that belongs to root may also be readable by its group: this is
/// how systemd and Kubernetes give secrets to an unprivileged service.
pub(crate) fn read_key(path: &Path) -> Result<Vec<u8>, PemFileError> {
    let file = File::open(path).map_err(failed("read", path))?;
    // Checked on the open file, so that the file cannot be replaced between the check and the read.
    let metadata = file.metadata().map_err(failed("read", path))?;
    let mode = metadata.permissions().mode() & 0o7777;
    // The CSI driver of cert-manager writes mode 0440 also for a process of root.
    let is_foreign =
        metadata.uid() == 0 && (mode == 0o440 || !rustix::process::geteuid().is_root());
    let forbidden = if is_foreign { 0o037 } else { 0o077 };
    if mode & forbidden != 0 {
        return Err(PemFileError::Exposed {
            path: path.to_owned(),
            mode,
        });
    }
    read_bounded(file, path)
}

/// All certificates of a PEM text, at least one. `path` is used in error messages.
pub(crate) fn certificates(
    pem: &[u8],
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
    let found = sections(pem, path)?;
    if found.is_empty() {
        return Err(PemFileError::NoCertificate {
            path: path.to_owned(),
        });
    }
    Ok(found)
}

/// The first private key of a PEM text. `path` is used in error messages.
pub(crate) fn private_key(pem: &[u8], path: &Path) -> Result<PrivateKeyDer<'static>, PemFileError> {
    if content_lines(pem)
        .any(|line| line.starts_with(b"-----BEGIN ENCRYPTED") || line.ends_with(b",ENCRYPTED"))
    {
        return Err(PemFileError::Encrypted {
            path: path.to_owned(),
        });
    }
    sections(pem, path)?
        .into_iter()
        .next()
        .ok_or_else(|| PemFileError::NoKey {
            path: path.to_owned(),
        })
}

/// The sections of one kind in a PEM text. `path` is used in error messages.
pub(super) fn sections<T: PemObject>(pem: &[u8], path: &Path) -> Result<Vec<T>, PemFileError> {
    let text = content_lines(pem).collect::<Vec<_>>().join(&b'\n');
    let reason = match T::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => return Ok(found),
        _ if let Some(format) = other_format(pem) => format,
        _ if text.starts_with(b"LS0tLS1CRUdJT") => "encoded once more: decode it with `base64 -d`",
        _ if text.starts_with(b"-----BEGIN OPENSSH") => "an OpenSSH key",
        _ if text.starts_with(b"-----BEGIN PKCS7") => {
            "a PKCS#7 bundle: convert it with `openssl pkcs7 -print_certs`"
        }
        Ok(none) => return Ok(none),
        Err(pem::Error::Base64Decode(_)) => "damaged: a section is not base64",
        Err(_) => "cut off, or its BEGIN and END marks are not on lines of their own",
    };
    Err(PemFileError::NotPem {
        path: path.to_owned(),
        reason,
    })
}

/// Creates a directory that only its owner may access. An existing directory is left unchanged.
pub(crate) fn make_dir(dir: &Path) -> Result<(), PemFileError> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder
        .create(dir)
        .map_err(failed("create the directory", dir))
}

/// Fails if the file exists. Called for all files before the first one is written.
pub(crate) fn check_free(path: &Path) -> Result<(), PemFileError> {
    match fs::symlink_metadata(path) {
        Ok(_) => Err(PemFileError::Exists {
            path: path.to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(reason) => Err(failed("check", path)(reason)),
    }
}

/// Writes a file and syncs it. It has the right mode from the moment it is created.
pub(crate) fn write(
    path: &Path,
    content: &str,
    readers: Readers,
    existing: Existing,
) -> Result<(), PemFileError> {
    match existing {
        Existing::Keep => write_new(path, content, readers),
        Existing::Replace => {
            let mut fresh = path.as_os_str().to_owned();
            fresh.push(".new");
            let fresh = PathBuf::from(fresh);
            // An interrupted run may have left this file behind.
            match fs::remove_file(&fresh) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed("remove", &fresh)(error));
                }
                _ => {}
            }
            write_new(&fresh, content, readers)?;
            fs::rename(&fresh, path).map_err(failed("replace", path))
        }
    }
}

fn write_new(path: &Path, content: &str, readers: Readers) -> Result<(), PemFileError> {
    let mode = match readers {
        Readers::Owner => 0o600,
        Readers::Anyone => 0o644,
    };
    let mut options = OpenOptions::new();
    // `create_new` is O_EXCL: no file is overwritten, and no link is followed.
    let mut file = match options.write(true).create_new(true).mode(mode).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(PemFileError::Exists {
                path: path.to_owned(),
            });
        }
        Err(reason) => return Err(failed("create", path)(reason)),
    };
    file.write_all(content.as_bytes())
        .map_err(failed("write", path))?;
    file.sync_all().map_err(failed("sync", path))
}

fn read_bounded(file: File, path: &Path) -> Result<Vec<u8>, PemFileError> {
    read_limited(file, PEM_BYTES_MAX).map_err(|error| match error {
        FileError::Io(reason) => failed("read", path)(reason),
        _ => PemFileError::TooLong {
            path: path.to_owned(),
        },
    })
}

pub(super) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PemFileError {
    let path = path.to_owned();
    move |reason| PemFileError::Io {
        action,
        path,
        reason,
    }
}

/// A chain of ten large certificates has about 20 KiB.
const PEM_BYTES_MAX: u64 = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn a_key_and_its_directory_are_private_from_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        make_dir(&inner).unwrap();
        assert_eq!(mode(&inner), 0o700);
        for existing in [Existing::Keep, Existing::Replace] {
            let key = inner.join("x.key");
            write(&key, "secret", Readers::Owner, existing).unwrap();
            assert_eq!(mode(&key), 0o600);
            assert_eq!(read_key(&key).unwrap(), b"secret");
        }
    }

    #[test]
    fn a_file_is_kept_unless_it_shall_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.pem");
        check_free(&path).unwrap();
        write(&path, "one", Readers::Anyone, Existing::Keep).unwrap();
        let refused = write(&path, "two", Readers::Anyone, Existing::Keep).unwrap_err();
        std::assert_matches!(refused, PemFileError::Exists { .. }, "{refused}");
        std::assert_matches!(check_free(&path), Err(PemFileError::Exists { .. }));
        assert_eq!(read(&path).unwrap(), b"one");
        fs::write(dir.path().join("x.pem.new"), "left behind").unwrap();
        write(&path, "two", Readers::Anyone, Existing::Replace).unwrap();
        assert_eq!(read(&path).unwrap(), b"two");
        assert!(!dir.path().join("x.pem.new").exists());
    }

    #[test]
    fn a_key_open_to_others_is_refused_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.key");
        fs::write(&path, "secret").unwrap();
        for open in [0o644, 0o640, 0o604, 0o620, 0o601] {
            fs::set_permissions(&path, fs::Permissions::from_mode(open)).unwrap();
            let text = read_key(&path).unwrap_err().to_string();
            assert!(text.contains(&format!("{open:04o}")), "{text}");
            assert!(text.contains("chmod 600"), "{text}");
            assert!(text.contains("x.key"), "{text}");
        }
        for closed in [0o600, 0o400] {
            fs::set_permissions(&path, fs::Permissions::from_mode(closed)).unwrap();
            assert_eq!(read_key(&path).unwrap(), b"secret");
        }
    }

    #[test]
    fn errors_name_the_file() {
        let path = Path::new("x.pem");
        let empty = certificates(b"no pem at all", path).unwrap_err();
        std::assert_matches!(empty, PemFileError::NoCertificate { .. }, "{empty}");
        let empty = private_key(b"", path).unwrap_err();
        std::assert_matches!(empty, PemFileError::NoKey { .. }, "{empty}");
        let broken = b"-----BEGIN CERTIFICATE-----\n!!!\n-----END CERTIFICATE-----\n";
        let broken = certificates(broken, path).unwrap_err();
        std::assert_matches!(broken, PemFileError::NotPem { .. }, "{broken}");
        assert!(broken.to_string().contains("x.pem"), "{broken}");
    }

    #[test]
    fn a_file_that_never_ends_is_refused() {
        let refused = read(Path::new("/dev/zero")).unwrap_err();
        std::assert_matches!(refused, PemFileError::TooLong { .. }, "{refused}");
    }

    #[test]
    fn saved_keys_are_read_and_other_formats_are_named() {
        let pair = rcgen::KeyPair::generate().unwrap();
        let pem = pair.serialize_pem();
        let path = Path::new("key");
        for saved in [
            format!("\u{feff}{pem}"),
            format!("key: |\n{pem}").replace('\n', " \r\n    "),
            pem.replace('\n', "\n\n# note\n"),
        ] {
            assert_eq!(
                private_key(saved.as_bytes(), path).unwrap().secret_der(),
                pair.serialize_der()
            );
        }
        for (saved, cause) in [
            (pair.serialize_der(), "DER"),
            (
                pem.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                "UTF-16",
            ),
            (
                pem.replace("PRIVATE", "ENCRYPTED PRIVATE").into(),
                "encrypted",
            ),
            (pem.replace('\n', " ").into(), "lines of their own"),
        ] {
            let error = private_key(&saved, path).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("MIG"), "{error}");
        }
    }
}
