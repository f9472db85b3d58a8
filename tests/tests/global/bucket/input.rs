//! A user's input and output: URLs, keys, credentials, times and messages.

use std::fs;
use std::process::Command;

use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_tests::bucket::Bucket;
use cairn_tests::store::S3;
use cairn_tests::{Run, bins};

use super::{load, resume, save, start, stop};

/// Returns a command that prints for people.
fn typed(bucket: &Bucket, line: &str) -> Command {
    let json = bucket.command(line);
    let mut command = Command::new(bins::cairn());
    command.args(json.get_args().skip(2)).current_dir(bucket.dir());
    command.envs(json.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

fn printed(command: &mut Command, code: i32) -> String {
    let run: Run = command.output().unwrap().into();
    let run = run.expect(code);
    run.text() + &run.stderr
}

#[test]
fn own_credentials_reach_the_bucket_but_neither_program_nor_hook() {
    let server = S3::start();
    let own = server.env().into_iter().map(|(name, value)| (format!("CAIRN_{name}"), value));
    let bucket = Bucket::at(server.url(), own.chain(server.wrong_env()).collect());
    let mut run = bucket.command("run app --state state --to URL");
    run.args([
        "--on-claim",
        "env | grep -e CAIRN_AWS -e AWS_SESSION > hook",
        "--",
        "sh",
        "-c",
        "env | grep -e CAIRN_AWS -e AWS_SESSION > state",
    ])
    .env("AWS_SESSION_TOKEN", "program");
    printed(&mut run, 0);
    for seen in [load(&bucket, ""), fs::read_to_string(bucket.dir().join("hook")).unwrap()] {
        assert!(seen.contains("AWS_SESSION_TOKEN=program") && !seen.contains("CAIRN_AWS_"), "{seen}");
    }
}

#[test]
fn only_the_own_variable_selects_a_profile_and_a_service_keeps_its_files() {
    let server = S3::start();
    let mut bucket = Bucket::at(server.url(), server.wrong_env());
    let keys = String::from_iter(server.env().iter().map(|(name, value)| format!("{name} = {value}\n")));
    fs::write(bucket.folder(".aws").join("credentials"), format!("[backup]\n{keys}")).unwrap();
    let with = |bucket: &Bucket, variable: &str, line: &str, code| {
        let mut command = typed(bucket, line);
        command.env_remove("AWS_CONFIG_FILE").env_remove("AWS_SHARED_CREDENTIALS_FILE");
        printed(command.env("HOME", bucket.dir()).env(variable, "backup"), code)
    };
    with(&bucket, "CAIRN_AWS_PROFILE", "save app key --to URL", 0);
    for line in ["history app --from URL", "load app --from URL --out out --timeout 5s"] {
        let text = with(&bucket, "AWS_PROFILE", line, 5);
        assert!(text.contains("ignores AWS_PROFILE"), "{line}: {text}");
    }
    let unit = with(&bucket, "CAIRN_AWS_PROFILE", "service add app --state /srv/app/ --to URL --dry-run -- true", 0);
    assert!(unit.contains("CAIRN_AWS_SHARED_CREDENTIALS_FILE=") && !unit.contains("AWS_ACCESS_KEY_ID"), "{unit}");

    bucket.url = bucket.url.replace("&allow_http=true", "");
    assert!(with(&bucket, "CAIRN_AWS_PROFILE", "run app --state state --to URL -- true", 2).contains("allow_http"));
    assert!(!bucket.dir().join(".state.cairn-node").exists());
}

#[test]
fn each_command_warns_of_an_odd_url_and_of_the_key_none() {
    let mut bucket = Bucket::in_directory();
    bucket.url = format!("file://{}#2", bucket.url);
    for line in [
        "run app --state state --to URL -- cp key state",
        "save app key --to URL",
        "load app --from URL --out out",
        "rollback app --to URL --version 1",
        "history app --from URL",
        "global verify URL",
    ] {
        let text = printed(bucket.command(line).env(GLOBAL_KEY_VARIABLE, "none"), 0);
        assert!(text.contains("ends at its #") && text.contains("is not encrypted"), "{line}: {text}");
    }
}

#[test]
fn refused_start_does_not_bind_the_state_but_an_accepted_one_does() {
    let bucket = Bucket::in_directory();
    bucket.folder("store/other");
    bucket.cairn("save app key --to URL/other --unencrypted").expect(0);
    let run = |url: &str| bucket.cairn(&format!("run app --state state --to {url} -- true"));
    run("URL/other").expect(8);
    fs::write(bucket.dir().join(".state.cairn-node/notes"), "").unwrap();
    // This run saves no version.
    run("URL").expect(0);
    assert!(bucket.dir().join(".state.cairn-node/notes").exists());
    assert!(run("URL/other").expect(2).stderr.contains("this state is saved to"));
}

#[test]
fn output_shows_the_chosen_time_and_nothing_of_a_cluster() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    let chosen = format!("version 1 of app, saved at {}", bucket.versions("app")[0]["created"].as_str().unwrap());
    let missing = "read as 2020-01-31T19:05:00.999Z";
    for (line, code, words) in [
        ("load app --from URL --at now --out out", 0, chosen.as_str()),
        ("rollback app --to URL --at now", 0, &chosen),
        ("load app --from URL --at 2020-01-31T14:05-05:00 --out none", 3, missing),
        ("rollback app --to URL --at 2020-01-31T14:05-05:00", 3, missing),
        ("save app key --to URL", 0, "digest"),
        ("run app --state state --to URL -- true", 0, "this machine owns the name\n"),
        ("run app --state folder/ --to URL -- true", 2, "is a file"),
        ("save app key --to URL --node-dir key/below", 1, "cannot create"),
    ] {
        let text = printed(&mut typed(&bucket, line), code);
        let has = |word: &&str| text.contains(word);
        let jargon = ["node", "cluster", "leader", "epoch", "replica", "segment"].into_iter().find(has);
        assert!(text.contains(words) && jargon.is_none(), "{line}: {text}");
    }
}

#[test]
fn standby_that_has_only_waited_refuses_another_url() {
    let bucket = Bucket::in_directory();
    bucket.folder("store/other");
    save(&bucket, "one", "");
    let _owner = resume(&bucket, "a", "", "one");
    let mut standby = start(&bucket, "b", "--standby");
    standby.until("standing_by");
    stop(standby).expect(0);
    let mistyped = bucket.cairn("run app --state b/state --to URL/other --standby -- true");
    assert!(mistyped.expect(2).stderr.contains("this state is saved to"));
}
