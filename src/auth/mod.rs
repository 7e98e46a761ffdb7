//! Authentication and authorisation: users with passwords, and bearer tokens, from one file (`auth.file`).
//!
//! Tokens are long and random, so their plain SHA-256 is stored and compared in constant time. Passwords are stored as argon2id. That is
//! slow on purpose, so it runs on blocking threads, a few at a time, and successful checks are cached under a keyed hash.

mod roles;
mod password;
mod accounts;
mod credentials;

use std::net::IpAddr;
use std::path::PathBuf;

use accounts::Accounts;
pub use accounts::hash_token;
use credentials::Credentials;
pub use credentials::basic;
use password::PasswordChecker;
pub use password::hash_password;
pub use roles::{Role, Roles};
use tls::{FileError, Watched};

use crate::config::AuthSettings;

/// An authenticated user or token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `user x` or `token y`.
    pub name: String,
    pub roles: Roles,
}

/// Why authentication failed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum AuthFailure {
    /// The request has no credentials. Answer 401.
    #[error("credentials are needed: basic authentication or a bearer token")]
    Missing,
    /// Also for an unknown user; the response does not say which. Answer 401.
    #[error("the credentials are wrong")]
    Wrong,
    /// Answer 401.
    #[error("the header Authorization cannot be read; send Basic or Bearer credentials")]
    Unreadable,
    /// Too many passwords wait to be checked. Answer 503 with Retry-After.
    #[error("too many passwords are being checked (auth.password_queue)")]
    Busy,
}

/// Checks credentials against the accounts.
pub struct Authenticator {
    accounts: Watched<Accounts>,
    passwords: PasswordChecker,
}

impl Authenticator {
    pub fn open(file: PathBuf, settings: &AuthSettings) -> Result<Authenticator, FileError> {
        let accounts = Watched::open(vec![file], |contents| Accounts::parse(contents.first().map_or(&[][..], Vec::as_slice)))?;
        Ok(Authenticator { accounts, passwords: PasswordChecker::new(settings.password_concurrency, settings.password_queue) })
    }

    /// See [`Watched::refresh`]. Cached passwords stay, because each is bound to its hash.
    pub fn refresh(&self) -> Result<bool, FileError> {
        self.accounts.refresh()
    }

    /// Authenticates the value of the header `Authorization`, sent from `address`.
    pub async fn identify(&self, address: IpAddr, authorization: Option<&[u8]>) -> Result<Identity, AuthFailure> {
        let accounts = self.accounts.current();
        match Credentials::read(authorization.ok_or(AuthFailure::Missing)?).ok_or(AuthFailure::Unreadable)? {
            Credentials::Token(token) => {
                let found = accounts.token(&token).ok_or(AuthFailure::Wrong)?;
                Ok(Identity { name: format!("token {}", found.name), roles: found.roles })
            }
            Credentials::Basic { user, password } => {
                let (known, hash) = accounts.password_hash(&user).ok_or(AuthFailure::Wrong)?;
                let is_right =
                    self.passwords.check(known.and(Some(address)), &user, hash, password).await.map_err(|_| AuthFailure::Busy)?;
                match known.filter(|_| is_right) {
                    Some(roles) => Ok(Identity { name: format!("user {user}"), roles }),
                    None => Err(AuthFailure::Wrong),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn basic(user: &str, password: &str) -> Vec<u8> {
        super::basic(user, password).into_bytes()
    }

    fn file(password: &str) -> String {
        let hash = hash_password(password).expect("hashed");
        let token = hash_token("a-long-random-token");
        format!(
            "users:\n  - name: grafana\n    password: {hash}\n    roles: [read]\n\
             tokens:\n  - name: agent\n    sha256: {token}\n    roles: [write]\n"
        )
    }

    #[tokio::test]
    async fn users_and_tokens_are_told_apart_from_everybody_else() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("accounts.yaml");
        std::fs::write(&path, file("geheim: 1")).expect("write");
        let settings = AuthSettings { file: None, open_health: true, password_concurrency: 1, password_queue: 2 };
        let auth = Authenticator::open(path.clone(), &settings).expect("readable");
        for _ in 0..2 {
            let grafana = auth.identify(HERE, Some(&basic("grafana", "geheim: 1"))).await.expect("right");
            assert_eq!((grafana.name.as_str(), grafana.roles.to_string().as_str()), ("user grafana", "read"));
        }
        let agent = auth.identify(HERE, Some(b"bearer a-long-random-token")).await.expect("right");
        assert_eq!((agent.name.as_str(), agent.roles.allow(Role::Write)), ("token agent", true));
        for wrong in
            [basic("grafana", "geheim: 2"), basic("nobody", "geheim: 1"), basic("agent", "a-long-random-token"), b"Bearer x".to_vec()]
        {
            assert_eq!(auth.identify(HERE, Some(&wrong)).await, Err(AuthFailure::Wrong));
        }
        assert_eq!(auth.identify(HERE, None).await, Err(AuthFailure::Missing));
        for unreadable in [&b"Digest x"[..], b"Basic ?", b"Basic", b"", b"\xff"] {
            assert_eq!(auth.identify(HERE, Some(unreadable)).await, Err(AuthFailure::Unreadable));
        }

        let unchanged = std::fs::read_to_string(&path).expect("read");
        std::fs::write(&path, unchanged + "# A comment.\n").expect("write");
        assert_eq!(auth.refresh().map_err(|error| error.to_string()), Ok(true));
        let cached = futures::FutureExt::now_or_never(auth.identify(HERE, Some(&basic("grafana", "geheim: 1"))));
        assert!(cached.is_some_and(|identity| identity.is_ok()), "an unchanged password is not checked again");

        std::fs::write(&path, file("neu")).expect("write");
        assert_eq!(auth.refresh().map_err(|error| error.to_string()), Ok(true));
        assert_eq!(auth.identify(HERE, Some(&basic("grafana", "geheim: 1"))).await, Err(AuthFailure::Wrong), "not remembered");
        assert!(auth.identify(HERE, Some(&basic("grafana", "neu"))).await.is_ok());
    }
}
