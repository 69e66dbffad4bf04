//! A Redis client whose replies and pushes are short texts.

use crate::resp::{RawClient, items, text};
use crate::{PATIENCE, eventually};

/// Shows what it receives as text, with spaces for line ends and without the lengths of strings.
pub struct Client {
    raw: RawClient,
    pub pushes: Vec<String>,
}

impl Client {
    pub fn new(address: &str, setup: &[&str]) -> Self {
        let mut client = Self {
            raw: RawClient::connect(address).unwrap(),
            pushes: Vec::new(),
        };
        for command in setup {
            let reply = client.call(command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
        client
    }

    pub fn tracking(address: &str, options: &str) -> Self {
        Self::new(
            address,
            &["HELLO 3", &format!("CLIENT TRACKING ON {options}")],
        )
    }

    pub fn call(&mut self, command: &str) -> String {
        self.send(command);
        self.reply()
    }

    pub fn send(&mut self, command: &str) {
        self.raw.send(format!("{command}\r\n").as_bytes()).unwrap();
    }

    pub fn reply(&mut self) -> String {
        loop {
            let frame = self.frame();
            if !frame.starts_with('>') && !frame.starts_with("*3 message") {
                return frame;
            }
            self.pushes.push(frame);
        }
    }

    pub fn frame(&mut self) -> String {
        shown(&self.raw.receive().unwrap())
    }

    /// The pushes for all writes that are acknowledged.
    pub fn take_pushes(&mut self) -> Vec<String> {
        self.call("PING");
        self.pushes.sort();
        std::mem::take(&mut self.pushes)
    }

    /// Reads until the reply is not invalidated at once.
    pub fn cache(&mut self, command: &str) {
        eventually("the key stays tracked", PATIENCE, || {
            self.call(command);
            self.take_pushes().is_empty()
        });
    }
}

fn shown(frame: &[u8]) -> String {
    let whole = text(frame);
    let (first, rest) = whole.split_once("\r\n").unwrap();
    match frame[0] {
        b'$' | b'=' => rest.strip_suffix("\r\n").unwrap_or(first).to_owned(),
        _ => {
            let words = items(frame).into_iter().map(shown);
            words.fold(first.trim_end().to_owned(), |line, word| line + " " + &word)
        }
    }
}
