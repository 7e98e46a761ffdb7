//! Hands mails to a mail server (SMTP, RFC 5321), encrypted as the receiver says.

use std::time::Duration;

use alerting::manager::config::http::Tls;
use alerting::manager::receivers::exchange::Answer;
use alerting::manager::receivers::mail::{Encryption, Login, Mail, Mechanism};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::address::Envelope;
use lettre::transport::smtp::authentication::{Credentials, Mechanism as Offered};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, CertificateStore, Identity, TlsParameters, TlsVersion};
use lettre::transport::smtp::extension::ClientId;

use super::secret_files::SecretFiles;
use crate::web_client::destinations::Destinations;

/// Delivers one mail.
pub async fn send(mail: &Mail, tls: &Tls, files: &SecretFiles, destinations: Destinations, timeout: Duration) -> Answer {
    match tokio::time::timeout(timeout, deliver(mail, tls, files, destinations, timeout)).await {
        Ok(Ok(())) => Answer::MailTaken,
        Ok(Err(cause)) => Answer::NoAnswer(cause),
        Err(_) => Answer::NoAnswer(format!("the mail server did not take the mail within {timeout:?}")),
    }
}

async fn deliver(mail: &Mail, tls: &Tls, files: &SecretFiles, destinations: Destinations, timeout: Duration) -> Result<(), String> {
    let envelope = envelope(mail)?;
    let port = mail.port.parse().map_err(|_| format!("{:?} is no port of a mail server; write host:port with a number", mail.port))?;
    let hello = ClientId::Domain(mail.hello.clone());
    let encrypted = match mail.encryption {
        Encryption::None => None,
        Encryption::Implicit | Encryption::Required => Some(tls_parameters(mail, tls, files)?),
    };
    let addresses = destinations.resolve(&mail.host, port).await.map_err(|error| format!("look up {}: {error}", mail.host))?;
    let implicit = encrypted.clone().filter(|_| mail.encryption == Encryption::Implicit);
    let connection = AsyncSmtpConnection::connect_tokio1(&addresses[..], Some(timeout), &hello, implicit, None).await;
    let mut connection = connection.map_err(|error| described("reach the mail server", &error))?;
    if let (Encryption::Required, Some(parameters)) = (mail.encryption, encrypted) {
        let upgraded = connection.starttls(parameters, &hello).await;
        upgraded.map_err(|error| described("encrypt with STARTTLS (require_tls: false does without)", &error))?;
    }
    if let Some(login) = &mail.login {
        log_in(&mut connection, login, &mail.hello).await?;
    }
    connection.send(&envelope, &mail.message).await.map_err(|error| described("hand the mail over", &error))?;
    // The mail is taken; how the server says goodbye does not matter.
    let _ = connection.quit().await;
    Ok(())
}

fn envelope(mail: &Mail) -> Result<Envelope, String> {
    let address = |text: &String| text.parse().map_err(|error| format!("{text:?}: {error}"));
    let to = mail.to.iter().map(address).collect::<Result<_, String>>()?;
    Envelope::new(Some(address(&mail.from)?), to).map_err(|error| error.to_string())
}

fn tls_parameters(mail: &Mail, tls: &Tls, files: &SecretFiles) -> Result<TlsParameters, String> {
    let name = if tls.server_name.is_empty() { &mail.host } else { &tls.server_name };
    // Without authorities of its own it trusts those of the machine.
    let mut parameters = TlsParameters::builder(name.clone());
    if let Some(authorities) = files.either(&tls.ca, &tls.ca_file)? {
        let certificate = Certificate::from_pem(&authorities).map_err(|_| "tls_config.ca holds no certificates")?;
        parameters = parameters.certificate_store(CertificateStore::None).add_root_certificate(certificate);
    }
    let own = (files.either(&tls.cert, &tls.cert_file)?, files.either(&tls.key.0, &tls.key_file)?);
    if let (Some(certificate), Some(key)) = own {
        let identity = Identity::from_pem(&certificate, &key).map_err(|_| "tls_config.cert and key are not usable together")?;
        parameters = parameters.identify_with(identity);
    }
    if tls.min_version == "TLS13" {
        parameters = parameters.set_min_tls_version(TlsVersion::Tlsv13);
    }
    let parameters = parameters.dangerous_accept_invalid_certs(tls.insecure_skip_verify);
    parameters.build().map_err(|error| described("read tls_config", &error))
}

async fn log_in(connection: &mut AsyncSmtpConnection, login: &Login, hello: &str) -> Result<(), String> {
    let answer = match login.choose(&offered(connection, login, hello).await?)? {
        Mechanism::Plain => {
            let proof = STANDARD.encode(format!("{}\0{}\0{}", login.identity, login.user, login.password));
            connection.command(format!("AUTH PLAIN {proof}\r\n")).await
        }
        Mechanism::Login => connection.auth(&[Offered::Login], &Credentials::new(login.user.clone(), login.password.clone())).await,
        Mechanism::CramMd5 => {
            let challenge =
                connection.command("AUTH CRAM-MD5\r\n").await.map_err(|error| described("log in at the mail server", &error))?;
            let challenge = STANDARD.decode(challenge.first_word().unwrap_or_default());
            let challenge = challenge.map_err(|_| "the mail server's challenge for CRAM-MD5 is no base64")?;
            connection.command(format!("{}\r\n", STANDARD.encode(login.cram_md5(&challenge)))).await
        }
    };
    answer.map(drop).map_err(|error| described("log in at the mail server", &error))
}

/// The mechanisms that the server offers. The library does not know CRAM-MD5, so for that the server is greeted once more.
async fn offered(connection: &mut AsyncSmtpConnection, login: &Login, hello: &str) -> Result<String, String> {
    if !login.secret.is_empty() {
        let greeted = connection.command(format!("EHLO {hello}\r\n")).await.map_err(|error| described("greet the mail server", &error))?;
        let mechanisms = greeted.message().find_map(|line| line.strip_prefix("AUTH ").map(str::to_owned));
        return Ok(mechanisms.unwrap_or_default());
    }
    let known = [(Offered::Plain, "PLAIN"), (Offered::Login, "LOGIN")];
    let offered = known.iter().filter(|(mechanism, _)| connection.server_info().supports_auth_mechanism(*mechanism));
    Ok(offered.map(|(_, name)| *name).collect::<Vec<_>>().join(" "))
}

fn described(deed: &str, error: &lettre::transport::smtp::Error) -> String {
    format!("{deed}: {error}")
}
