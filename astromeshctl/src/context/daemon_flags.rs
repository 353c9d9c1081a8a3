//! The flags of the daemon in this container. Docker starts the health check and `docker exec` with the variables of the daemon, but
//! without its arguments.

use astromesh_core::config::settings::Flags;
use std::fs;
use std::path::Path;

/// The entrypoint of the image, as Docker passes it to an init process (`docker run --init`). Its arguments are flags of the daemon.
const ENTRYPOINT: &str = "entrypoint.sh";

/// The flags of process 1 that say where the daemon listens and which key it has. None if that process is not the daemon.
pub(super) fn of_container() -> Flags {
    let command = fs::read_to_string("/proc/1/cmdline").unwrap_or_default();
    let folder = fs::read_link("/proc/1/cwd").unwrap_or_default();
    flags_in(&command, &folder)
}

/// Reads a command whose words end with zero bytes, and which runs in `folder`.
fn flags_in(command: &str, folder: &Path) -> Flags {
    let is_program = |word: &&str| *word == ENTRYPOINT || Path::new(word).ends_with("astromeshd");
    let mut words = command.split('\0').skip_while(|word| !is_program(word));
    let mut flags = Flags::default();
    while let Some(word) = words.next() {
        let (name, attached) = word
            .split_once('=')
            .map_or((word, None), |(name, value)| (name, Some(value)));
        let mut value = || attached.or_else(|| words.next());
        match name {
            "--config" => flags.config = value().map(|path| folder.join(path)),
            "--host" => flags.host = value().map(str::to_owned),
            "--port" => flags.port = value().map(str::to_owned),
            _ => {}
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(command: &str) -> Flags {
        flags_in(&command.replace(' ', "\0"), Path::new("/run"))
    }

    #[test]
    fn the_flags_are_those_of_the_daemon_also_behind_an_init_process() {
        let direct = flags("/opt/astromeshd --config own.yaml --seed a:1 --port 9000 ");
        assert_eq!(direct.config.as_deref(), Some(Path::new("/run/own.yaml")));
        assert_eq!(direct.port.as_deref(), Some("9000"));
        let behind = flags("/sbin/docker-init -- entrypoint.sh --port=9000 --host ::1 ");
        assert_eq!(behind.port.as_deref(), Some("9000"));
        assert_eq!(behind.host.as_deref(), Some("::1"));
    }

    #[test]
    fn the_flags_of_another_program_are_ignored() {
        assert_eq!(flags("uvicorn app --port 9000 ").port, None);
        assert_eq!(flags("/bin/sh /app/entrypoint.sh --port 9000 ").port, None);
    }
}
