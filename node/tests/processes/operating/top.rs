//! `rumour top` in a pseudo-terminal.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};

use rustix::fs::{Mode, OFlags};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{Winsize, tcgetattr, tcsetwinsize};

use crate::support::{PATIENCE, Process, Spec, TempDir, local, rumour, send_signal, wait_for};

const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// Returns the user's side and the program's side of a new terminal.
pub(super) fn open_terminal() -> (File, File) {
    let user = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    pty::unlockpt(&user).unwrap();
    rustix::io::ioctl_fionbio(&user, true).unwrap();
    let path = pty::ptsname(&user, Vec::new()).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let program = rustix::fs::open(path, flags, Mode::empty()).unwrap();
    (user.into(), program.into())
}

/// Reads from the terminal until `text` appears, and returns what it has read.
#[track_caller]
pub(super) fn wait_text(mut user: &File, text: &str) -> String {
    let mut bytes = Vec::new();
    wait_for(text, PATIENCE, || {
        assert_eq!(user.read_to_end(&mut bytes).unwrap_err().kind(), ErrorKind::WouldBlock);
        let screen = String::from_utf8_lossy(&bytes);
        if screen.contains(text) { Ok(screen.into_owned()) } else { Err(format!("{screen:?}")) }
    })
}

#[test]
fn top_follows_the_size_and_restores_the_terminal() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let admin = format!("http://{}", local(node.spec.admin()));
    for ending in ["q", "INT", "TERM", "HUP", "QUIT", "TSTP"] {
        let (mut user, program) = open_terminal();
        let modes = tcgetattr(&program).unwrap().local_modes;
        let mut command = rumour(dir.path(), &["top", "--admin", &admin]);
        command.env("TERM", "xterm");
        command.stdin(program.try_clone().unwrap()).stdout(program.try_clone().unwrap());
        let mut top = Process::spawn(&mut command);
        wait_text(&user, "(q quits)");
        assert_ne!(tcgetattr(&program).unwrap().local_modes, modes);

        tcsetwinsize(&program, Winsize { ws_row: 5, ws_col: 20, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        send_signal(top.id(), "WINCH");
        wait_text(&user, "… (q quits)");

        if ending == "q" {
            user.write_all(b"q").unwrap();
        } else {
            send_signal(top.id(), ending);
        }
        wait_text(&user, LEAVE);
        assert_eq!(tcgetattr(&program).unwrap().local_modes, modes, "{ending}");
        if ending != "TSTP" {
            assert!(top.wait_end(PATIENCE).success(), "{ending}");
        }
    }
}
