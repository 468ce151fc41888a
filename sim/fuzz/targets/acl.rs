//! Reads the input as a users file, and each of its lines as the arguments of `ACL SETUSER`. A node must be
//! able to start from the file that `ACL SAVE` then writes, and must have the same users afterwards.

#![no_main]

use libfuzzer_sys::fuzz_target;
use rumour::fuzzing::{set_user, user_lines};
use rumour::redis::{Users, UsersFile};

struct Text(String);

impl UsersFile for Text {
    fn read(&self) -> Result<String, String> {
        Ok(self.0.clone())
    }

    fn write(&self, _: &str) -> Result<(), String> {
        Err("the file is read-only".to_owned())
    }
}

fuzz_target!(|input: &[u8]| {
    if let Ok(users) = Users::from_file(Text(String::from_utf8_lossy(input).into_owned())) {
        check_saved(&users);
    }
    let users = Users::with_password(None);
    for line in input.split(|byte| *byte == b'\n') {
        // Tabs separate the arguments, so that an argument can contain spaces.
        let mut arguments = line.split(|byte| *byte == b'\t');
        set_user(&users, arguments.next().unwrap_or_default(), &Vec::from_iter(arguments));
    }
    check_saved(&users);
});

fn check_saved(users: &Users) {
    let lines = user_lines(users);
    match Users::from_file(Text(lines.join("\n"))) {
        Ok(loaded) => assert_eq!(user_lines(&loaded), lines),
        Err(error) => panic!("{error}: {lines:?}"),
    }
}
