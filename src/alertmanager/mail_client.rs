//! Hands mails to a mail server (SMTP, RFC 5321), encrypted as the receiver says.

use std::time::Duration;

use alerting::manager::config::http::Tls;
use alerting::manager::receivers::exchange::Answer;
use alerting::manager::receivers::mail::{Encryption, Login, Mail, Mechanism};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::address::Envelope;
use lettre::transport::smtp::authentication::{Credentials, Mechanism as Offered};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::extension::ClientId;
use tokio::net::TcpStream;

use super::client_config::tls_config;
use super::mail_tls;
use super::secret_files::SecretFiles;
use crate::web_client::destinations::Destinations;

/// Delivers one mail.
pub async fn send(mail: &Mail, tls: &Tls, files: &SecretFiles, destinations: Destinations, timeout: Duration) -> Answer {
    match tokio::time::timeout(timeout, deliver(mail, tls, files, destinations)).await {
        Ok(Ok(())) => Answer::MailTaken,
        Ok(Err(cause)) => Answer::NoAnswer(cause),
        Err(_) => Answer::NoAnswer(format!("the mail server did not take the mail within {timeout:?}")),
    }
}

async fn deliver(mail: &Mail, tls: &Tls, files: &SecretFiles, destinations: Destinations) -> Result<(), String> {
    let envelope = envelope(mail)?;
    let port = mail.port.parse().map_err(|_| format!("{:?} is no port of a mail server; write host:port with a number", mail.port))?;
    let addresses = destinations.resolve(&mail.host, port).await.map_err(|error| format!("look up {}: {error}", mail.host))?;
    let stream = TcpStream::connect(&addresses[..]).await.map_err(|error| format!("reach the mail server: {error}"))?;
    let stream: Box<dyn AsyncTokioStream> = match mail.encryption {
        Encryption::None => Box::new(stream),
        Encryption::Implicit | Encryption::Required => Box::new(mail_tls::encrypt(stream, mail, &tls_config(tls, files)?).await?),
    };
    let connection = AsyncSmtpConnection::connect_with_transport(stream, &ClientId::Domain(mail.hello.clone())).await;
    let mut connection = connection.map_err(|error| described("reach the mail server", &error))?;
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Takes one mail, after STARTTLS only.
    async fn serve(listener: TcpListener, server: tls::WebTls) -> std::io::Result<()> {
        let mut plain = BufReader::new(listener.accept().await?.0);
        for reply in ["220 hello\r\n", "250-mail\r\n250 STARTTLS\r\n"] {
            plain.write_all(reply.as_bytes()).await?;
            plain.read_line(&mut String::new()).await?;
        }
        plain.write_all(b"220 go ahead\r\n").await?;
        let mut lines = BufReader::new(server.accept(plain.into_inner()).await?).lines();
        while let Some(line) = lines.next_line().await? {
            let reply = match line.as_str() {
                "the message" => continue,
                "DATA" => "354 go ahead\r\n",
                _ => "250 ok\r\n",
            };
            lines.get_mut().write_all(reply.as_bytes()).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn starttls_trusts_a_certificate_that_is_given_as_its_own_authority() {
        let now = Duration::from_millis(crate::clock::now_ms().unsigned_abs());
        let (authority, _) = tls::Authority::create("test", now).expect("an authority");
        let [own, other] = [(); 2].map(|()| authority.issue("mail", vec!["127.0.0.1".to_owned()]).expect("issued"));
        let folder = tempfile::tempdir().expect("a folder");
        let (certificate, key) = (folder.path().join("certificate"), folder.path().join("key"));
        std::fs::write(&certificate, &own.certificate).and(std::fs::write(&key, own.key)).expect("written");
        for (ca, is_taken) in [(own.certificate, true), (other.certificate, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let mail = Mail {
                host: "127.0.0.1".to_owned(),
                port: listener.local_addr().expect("an address").port().to_string(),
                hello: "tern".to_owned(),
                encryption: Encryption::Required,
                login: None,
                from: "a@b.test".to_owned(),
                to: vec!["c@d.test".to_owned()],
                message: b"the message".to_vec(),
            };
            tokio::spawn(serve(listener, tls::WebTls::open(certificate.clone(), key.clone(), None).expect("usable")));
            let answer =
                send(&mail, &Tls { ca, ..Tls::default() }, &SecretFiles::Refused, Destinations::Any, Duration::from_secs(60)).await;
            assert_eq!(answer == Answer::MailTaken, is_taken, "{answer:?}");
        }
    }
}
