//! What runs a process, and expects it to stay.

/// Something that takes the exit of a process for the end of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervisor {
    /// The process is a service.
    Systemd,
    /// The process is the first one of a container.
    Container,
}

impl Supervisor {
    /// The supervisor of a process. `None`: it has none, or belongs to another user.
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        Self::recognise(pid, &environment)
    }

    /// Why no other process can take over, and what to do instead.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Systemd => {
                "systemd runs this node, and would not supervise another process: use `systemctl restart quorate`. With quorate.socket, that refuses no client"
            }
            Self::Container => {
                "this node's container ends with its present process: restart the container"
            }
        }
    }

    fn recognise(pid: u32, environment: &[u8]) -> Option<Self> {
        // Shells inherit this variable from their terminal, with another number.
        let own = format!("SYSTEMD_EXEC_PID={pid}");
        let mut variables = environment.split(|byte| *byte == 0);
        if variables
            .any(|variable| variable.starts_with(b"NOTIFY_SOCKET=") || variable == own.as_bytes())
        {
            Some(Self::Systemd)
        } else {
            (pid == 1).then_some(Self::Container)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_a_shell_has_started_has_none() {
        let of = Supervisor::recognise;
        assert_eq!(
            of(7, b"A=b\0NOTIFY_SOCKET=/run/notify\0"),
            Some(Supervisor::Systemd)
        );
        assert_eq!(of(7, b"SYSTEMD_EXEC_PID=7\0"), Some(Supervisor::Systemd));
        assert_eq!(of(7, b"SYSTEMD_EXEC_PID=70\0INVOCATION_ID=1\0"), None);
        assert_eq!(of(1, b""), Some(Supervisor::Container));
    }
}
