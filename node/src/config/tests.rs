use super::*;

const MINIMAL: &str = "[node]\nname = \"n1\"\ndir = \"data\"\n";

fn parse(text: &str, flags: &[&str], variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let flags: Vec<String> = flags.iter().map(|&f| f.into()).collect();
    let variables = variables.iter().map(|&(k, v)| (k.into(), v.into()));
    Config::parse(text, Path::new("/etc/cairn/c.toml"), &flags, variables)
}

#[test]
fn name_and_dir_are_the_only_required_keys() {
    let config = parse(MINIMAL, &[], &[]).unwrap();
    assert_eq!(config.dir, Path::new("/etc/cairn/data"));
    assert_eq!((config.role, config.zone.as_str()), (Role::Executor, "n1"));
    assert_eq!(config.listen.advertised, ["127.0.0.1:7420", "127.0.0.1:7421", "127.0.0.1:7422"]);
    assert_eq!(config.listen.unix.as_deref(), Some(Path::new("/etc/cairn/data/cairnd.sock")));
    assert_eq!(
        (config.raft, config.limits),
        (RaftTimes::default(), Limits::default()),
        "the defaults in `KEYS` match"
    );
    assert!(config.warnings.is_empty());
}

#[test]
fn precedence_is_flag_then_variable_then_file_then_default() {
    let text = format!("{MINIMAL}[log]\nlevel = \"warn\"\n");
    let level = |flags, variables| {
        let config = parse(&text, flags, variables).unwrap();
        (config.log.level, config.values.get("log.level").unwrap().origin.clone())
    };
    assert_eq!(level(&[], &[]), ("warn".into(), Origin::File));
    let variable = [("CAIRN_LOG_LEVEL", "error")];
    assert_eq!(level(&[], &variable), ("error".into(), Origin::Variable("CAIRN_LOG_LEVEL".into())));
    assert_eq!(level(&["log.level=debug"], &variable), ("debug".into(), Origin::Flag));
}

#[test]
fn an_unknown_key_is_an_error_that_names_the_nearest() {
    for (text, key, nearest) in [
        ("[node]\nnmae = \"x\"\n", "node.nmae", "node.name"),
        ("[raft]\nheart_beat = \"1s\"\n", "raft.heart_beat", "raft.heartbeat"),
        ("[listen]\nRPC = \"x\"\n", "listen.RPC", "listen.rpc"),
        ("capacty = 5\n", "capacty", "node.capacity"),
    ] {
        let error = parse(text, &[], &[]).unwrap_err();
        assert!(error.message.contains("/etc/cairn/c.toml") && error.message.contains(key), "{error:?}");
        assert!(error.hint.contains(&format!("closest key is {nearest};")), "{error:?}");
    }
    let error = parse(MINIMAL, &["log.levle=x"], &[]).unwrap_err();
    assert!(error.hint.contains("log.level"), "{error:?}");
}

#[test]
fn unknown_variable_warns_only_in_a_known_section() {
    let variables = [("CAIRN_NODE_ZNE", "z"), ("CAIRN_ENDPOINTS", "x"), ("CAIRN_EPOCH", "3"), ("CAIRN_LOG", "off")];
    let config = parse(MINIMAL, &[], &variables).unwrap();
    assert_eq!(config.warnings.len(), 1, "{:?}", config.warnings);
    assert!(config.warnings[0].contains("CAIRN_NODE_ZONE"));
}

#[test]
fn open_cluster_beyond_loopback_requires_insecure() {
    let open = |more: &str| {
        parse(&format!("{MINIMAL}advertise = \"db1\"\n[listen]\nrpc = \"0.0.0.0:7420\"\n{more}"), &[], &[])
    };
    let error = open("").unwrap().allow_open().unwrap_err();
    assert!(error.message.contains("listen.rpc") && error.hint.contains("listen.insecure"), "{error:?}");
    let config = open("insecure = true\n").unwrap();
    assert_eq!(config.listen.advertised[0], "db1:7420");
    assert!(config.allow_open().unwrap()[0].contains("not loopback"));
    // A host name could resolve to anything, and 0.0.0.0 cannot be dialled.
    assert!(parse(&format!("{MINIMAL}[listen]\ndata = \"db1:7421\"\n"), &[], &[]).unwrap().allow_open().is_err());
    let nowhere = format!("{MINIMAL}[listen]\ninsecure = true\nrpc = \"0.0.0.0:7420\"\n");
    assert!(parse(&nowhere, &[], &[]).unwrap_err().hint.contains("node.advertise"));
}

#[test]
fn ipv6_address_is_advertised_in_brackets() {
    for host in ["fd00::1", "[fd00::1]"] {
        let text = format!("{MINIMAL}advertise = \"{host}\"\n[listen]\nrpc = \"[::]:7420\"\n");
        assert_eq!(parse(&text, &[], &[]).unwrap().listen.advertised[0], "[fd00::1]:7420");
    }
}

#[test]
fn invalid_values_are_refused_with_file_and_line() {
    for (section, line) in [
        ("node", "role = \"boss\""),
        ("node", "capacity = \"much\""),
        ("node", "zone = [1]"),
        ("listen", "rpc = \"localhost:\""),
        ("listen", "data = \"127.0.0.1:0\""),
        ("listen", "data = \"127.0.0.1:7420\""),
        ("listen", "insecure = \"yes\""),
        ("log", "level = \"=loud\""),
        ("log", "level = \"verbose\""),
        ("log", "level = \"\""),
        ("log", "level = \"info,cairn_node\""),
        ("log", "level = \"cairn_node=loud\""),
        ("listen", "rpc = \"127.0.0.1:65536\""),
        ("listen", "rpc = \"127.0.0.1:-1\""),
        ("listen", "http = \":7422\""),
        ("listen", "rpc = \"http://127.0.0.1:7420\""),
        ("node", "advertise = \"db1:7420\""),
        ("node", "advertise = \"0.0.0.0\""),
        ("log", "format = \"xml\""),
        ("raft", "heartbeat = \"5\""),
        ("raft", "heartbeat = \"400ms\""),
        ("raft", "election_max = \"600ms\""),
        ("raft", "snapshot_every = 0"),
        ("limits", "transfers = -1"),
        ("limits", "idle = \"0s\""),
        ("limits", "down_after = \"200ms\""),
    ] {
        let text = match section {
            "node" => format!("{MINIMAL}{line}\n"),
            _ => format!("{MINIMAL}[{section}]\n{line}\n"),
        };
        let error = parse(&text, &[], &[]).expect_err(line);
        let line = if section == "node" { 4 } else { 5 };
        let places = [format!("/etc/cairn/c.toml:{line}: "), "/etc/cairn/c.toml: raft.election_min".into()];
        assert!(places.iter().any(|place| error.message.starts_with(place)), "{error:?}");
        assert!(error.message.contains(&format!("{section}.")) && !error.hint.is_empty(), "{error:?}");
    }
    let error = parse("[node]\nname = n1\n", &[], &[]).unwrap_err();
    assert!(error.message.starts_with("/etc/cairn/c.toml:2 is not valid TOML"), "{error:?}");
    let error = parse("[node]\n\nnmae = \"n1\"\n", &[], &[]).unwrap_err();
    assert!(error.message.starts_with("/etc/cairn/c.toml:3: "), "{error:?}");
}

#[test]
fn repair_rate_below_the_minimum_per_transfer_is_refused() {
    let limits = |flags: &[&str]| parse(MINIMAL, flags, &[]).map(|config| config.limits);
    assert_eq!(limits(&["repair.rate=4MiB", "repair.transfers=4"]).unwrap().repair_payload().rate_max, 1 << 20);
    let error = limits(&["repair.rate=4MiB", "repair.transfers=5"]).unwrap_err();
    assert!(error.message.contains("repair.rate") && error.hint.contains("5242880"), "{error:?}");
    for zero in ["repair.rate=0", "repair.scrub_rate=0", "repair.transfers=0"] {
        assert!(limits(&[zero]).is_err(), "{zero}");
    }
    assert!(limits(&["repair.scrub_every=366d"]).is_ok() && limits(&["repair.scrub_every=367d"]).is_err());
}

#[test]
fn log_level_accepts_levels_and_plain_directives_only() {
    for level in ["off", "WARN", "trace", "info,cairn_node=debug", "cairn_node=debug", "warn,cairn_node[save]=trace"]
    {
        let config = parse(MINIMAL, &[&format!("log.level={level}")], &[]).expect(level);
        assert_eq!(config.log.level, level);
    }
    // This pattern compiles to an automaton with millions of states.
    let pattern = format!("log.level=info,cairn_node[save{{name=(a|b)*a{}}}]=debug", "(a|b)".repeat(24));
    for level in [pattern.as_str(), "log.level=\tӒ=", "log.level=info,naïve=debug"] {
        let error = parse(MINIMAL, &[level], &[]).unwrap_err();
        assert!(error.hint.contains("by their plain names"), "{error:?}");
    }
    let error = parse(MINIMAL, &["log.level=verbose"], &[]).unwrap_err();
    assert!(error.message.contains("--set: log.level") && error.hint.contains("debug"), "{error:?}");
}

#[test]
fn missing_required_key_is_named_with_its_variable() {
    let error = parse("[node]\nname = \"n1\"\n", &[], &[]).unwrap_err();
    assert!(error.message.contains("node.dir") && error.hint.contains("CAIRN_NODE_DIR"), "{error:?}");
}

#[test]
fn default_socket_is_disabled_if_its_path_is_too_long() {
    let long = "x".repeat(120);
    let config = parse(MINIMAL, &[&format!("node.dir={long}")], &[]).unwrap();
    assert_eq!((config.listen.unix, config.warnings.len()), (None, 1));
    assert!(parse(MINIMAL, &[&format!("listen.unix={long}")], &[]).is_err());
    assert_eq!(parse(MINIMAL, &["listen.unix="], &[]).unwrap().listen.unix, None);
}

#[test]
fn the_example_shows_every_key_with_its_default() {
    let config = Config::parse(EXAMPLE, Path::new("/etc/cairn/c.toml"), &[], []).unwrap();
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    // Parse it again with every setting uncommented.
    let uncommented = |line: &str| match line.strip_prefix('#') {
        Some(setting) if !setting.starts_with(' ') => setting.to_owned(),
        _ => line.to_owned(),
    };
    let all = EXAMPLE.lines().map(uncommented).collect::<Vec<_>>().join("\n");
    let values = Config::parse(&all, Path::new("/etc/cairn/c.toml"), &[], []).unwrap().values;
    for key in KEYS {
        let value = values.get(key.name).unwrap();
        assert_eq!(value.origin, Origin::File, "{} is missing", key.name);
        if let Some(default) = key.default.filter(|text| !text.is_empty()) {
            assert_eq!(value.text, default, "{}", key.name);
        }
    }
}

#[test]
fn count_above_the_maximum_is_lowered_with_a_warning() {
    assert!(parse(MINIMAL, &["limits.connections=1048576"], &[]).unwrap().warnings.is_empty());
    let config = parse(MINIMAL, &["limits.connections=1048577"], &[]).unwrap();
    assert_eq!(config.limits.connections, 1 << 20);
    assert_eq!(
        config.warnings,
        ["limits.connections: 1048577 exceeds the maximum of 1048576, which is used instead"]
    );
}

#[test]
fn keys_take_values_as_people_type_them() {
    let flags = ["node.capacity=30M", "repair.rate=1.5 GiB/s", "listen.data=::1", "repair.scrub_every=1M"];
    let config = parse(MINIMAL, &flags, &[("CAIRN_LIMITS_IDLE", "\"30S\"")]).unwrap();
    assert_eq!((config.capacity, config.limits.repair_rate), (Some(30 << 20), 3 << 29));
    assert_eq!((config.listen.data.as_str(), config.limits.idle.as_secs()), ("[::1]:7421", 30));
    assert_eq!(
        config.warnings,
        ["repair.scrub_every: 1M is read as 30 days, because M means months; write m for minutes"]
    );
}

#[test]
fn doubtful_global_storage_causes_a_warning_and_own_credentials_none() {
    let warnings = |flags: &[&str], variables| parse(MINIMAL, flags, variables).unwrap().warnings.join("\n");
    let plain = "global.url=s3://acme/prod?endpoint=http://127.0.0.1:9";
    assert!(warnings(&["global.url=s3://acme/prod&region=eu"], &[]).contains("begins with ?"));
    assert!(warnings(&[plain], &[]).contains("allow_http=true"));
    assert!(warnings(&["global.url=s3://acme"], &[("AWS_PROFILE", "work")]).contains("CAIRN_AWS_PROFILE"));
    assert!(
        warnings(&["global.url=s3://acme", "global.layout=history", "global.key=none"], &[])
            .contains("not encrypted")
    );
    assert_eq!(warnings(&[plain], &[("CAIRN_AWS_ALLOW_HTTP", "true"), ("CAIRN_AZURE_CLIENT_ID", "1")]), "");
}
