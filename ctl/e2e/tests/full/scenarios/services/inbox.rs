//! Alert receivers on the loopback address of a lab host: a web server and a mail server.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::thread;

use crate::lab_harness::Site;

struct Message {
    /// The path of a request, or `mail`.
    path: String,
    text: String,
}

type Messages = Arc<Mutex<Vec<Message>>>;

pub(crate) struct Inbox {
    pub(crate) web: SocketAddr,
    pub(crate) mail: SocketAddr,
    messages: Messages,
}

impl Inbox {
    /// Starts the web and mail servers in the host's network namespace. They are threads of the
    /// test process, so they survive a reboot of the host.
    pub(crate) fn on(site: &Site, host: &str) -> Inbox {
        let sshd = site.lab.processes(host, "sshd").unwrap()[0];
        let network = File::open(format!("/proc/{sshd}/ns/net")).unwrap();
        let listen = thread::spawn(move || {
            rustix::thread::move_into_link_name_space(network.as_fd(), None).unwrap();
            [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap())
        });
        let [web, mail] = listen.join().unwrap();
        let messages = Messages::default();
        Inbox {
            web: serve(web, read_request, messages.clone()),
            mail: serve(mail, read_mail, messages.clone()),
            messages,
        }
    }

    /// Returns the messages received for this path.
    pub(crate) fn at(&self, path: &str) -> Vec<String> {
        let messages = self.messages.lock().unwrap();
        messages.iter().filter(|it| it.path == path).map(|it| it.text.clone()).collect()
    }

    /// Returns a string such as `firing critical PaxosNoLeader` for each webhook message so far.
    pub(crate) fn notifications(&self, path: &str) -> Vec<String> {
        let describe = |json: &String| {
            let message: serde_json::Value = serde_json::from_str(json).unwrap();
            let labels = &message["commonLabels"];
            let parts = [&message["status"], &labels["severity"], &labels["alertname"]];
            parts.map(|part| part.as_str().unwrap_or("several")).join(" ")
        };
        self.at(path).iter().map(describe).collect()
    }
}

fn serve(
    listener: TcpListener,
    read: fn(&TcpStream) -> io::Result<Message>,
    messages: Messages,
) -> SocketAddr {
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let message = read(&stream);
            messages.lock().unwrap().extend(message);
        }
    });
    address
}

fn read_request(mut stream: &TcpStream) -> io::Result<Message> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default().to_owned();
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = Vec::new();
    reader.take(length.unwrap_or(0)).read_to_end(&mut body)?;
    let text = String::from_utf8_lossy(&body).into_owned();
    stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")?;
    Ok(Message { path, text })
}

/// Receives one email. The message text is everything that the SMTP client sent.
fn read_mail(mut stream: &TcpStream) -> io::Result<Message> {
    stream.write_all(b"220 ready\r\n")?;
    let mut text = String::new();
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        text += &format!("{line}\n");
        let reply = match line.split(' ').next() {
            Some("EHLO") => "250-hello\r\n250 AUTH PLAIN",
            Some("AUTH") => "235 ok",
            Some("MAIL" | "RCPT" | ".") => "250 ok",
            Some("DATA") => "354 go on",
            Some("QUIT") => "221 bye",
            _ => continue,
        };
        write!(stream, "{reply}\r\n")?;
    }
    Ok(Message { path: "mail".to_owned(), text })
}
