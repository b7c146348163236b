use super::*;

/// The flags that a file adds to `trine serve` with these flags, or its error.
fn read(contents: impl AsRef<[u8]>, flags: &[&str]) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("trine.toml");
    std::fs::write(&path, contents).unwrap();
    let flags = Vec::from_iter(flags.iter().chain(&["--log=info"]).map(OsString::from));
    let words = added(&commands()[0], &flags, &SettingsFile::read(&path)?)?.join(OsStr::new(" "));
    Ok(words.to_str().unwrap().replace(folder.path().to_str().unwrap(), "FOLDER"))
}

#[test]
fn a_file_is_read_as_people_write_and_save_it() {
    let text = "# café\nNode = ' a '\ndata_dir = 'data'\ncluster-id = 1234e5\ncache-mb = 2_048\ninsecure = 'Yes'\njoin = 0\n\
                members = ['a,h:1,h:2,h:3', 'b,h:4,h:5,h:6']\nevictable = 'x/'\naccess = '/a b'";
    let flags = "--node=a --data-dir=FOLDER/data --cluster-id=1234e5 --cache-mb=2048 --insecure \
                 --member=a,h:1,h:2,h:3 --member=b,h:4,h:5,h:6 --evictable=x/ --access=/a b --cache-mb-from=FOLDER/trine.toml";
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin = text.chars().map(|letter| letter as u8).collect();
    for saved in [Vec::from(text), marked.into(), utf16, latin] {
        assert_eq!(read(saved, &[]).unwrap(), flags);
    }
}

#[test]
fn a_flag_replaces_a_whole_list_and_both_forms_of_a_secret() {
    let text = "evictable = ['a', 'b']\ncredentials = 'x'\nqueue-metrics = 'q'";
    let flags = ["--evictable", "c", "--credentials-file=f", "--queue-metrics-max", "1"];
    let added = "--overridden=FOLDER/trine.toml, line 1: `evictable` is overridden by --evictable \
                 --overridden=FOLDER/trine.toml, line 2: `credentials` is overridden by --credentials-file \
                 --queue-metrics=q --cache-mb-from=FOLDER/trine.toml";
    assert_eq!(read(text, &flags).unwrap(), added);
}

#[test]
fn a_mistake_has_its_line_and_what_would_be_right() {
    for (line, says) in [
        ("cach-mb = 1", "the nearest is `cache-mb`"),
        ("datadir = 'x'", "the nearest is `data-dir`"),
        ("heartbeat-ms = 1", "is no setting"),
        ("nodes = 3", "of `trine up`"),
        ("[serve]", "no sections"),
        ("memory-mb = '1GB'", "without a unit"),
        ("memory-mb = 1", "64"),
        ("tls-peer = true", "off, accept, demand"),
        ("insecure = 'perhaps'", "true or false"),
        ("node = ['a', 'b']", "one value"),
        ("data-dir = ''", "empty"),
        ("data-dir = '~/x'", "whole path"),
        ("GROUPS = 3", "as `groups` in line 1"),
        ("config = 'x'", "only a flag"),
        ("log = 'trine=loud'", "expected off"),
        ("log = ''", "empty"),
        ("replicas = 0", "1 or more"),
        ("node =\u{a0}'a'", "not ASCII"),
        ("credentials = hunter2", "Expected TOML"),
    ] {
        let error = read(format!("groups = 3\n\n{line}\n"), &[]).unwrap_err();
        assert!(
            error.contains("trine.toml, line 3: ") && error.contains(says) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

fn table(command: &Command) -> String {
    let row = |argument: &Arg| {
        let code = |text: Option<&OsStr>| text.map(|text| format!("`{}`", text.display())).unwrap_or_default();
        let (variable, default) = (argument.get_env(), argument.get_default_values().first().map(AsRef::as_ref));
        let takes_values = argument.get_action().takes_values();
        let possible = Vec::from_iter(argument.get_possible_values().iter().map(|it| it.get_name().to_owned()));
        let value = match argument.get_value_names() {
            Some([name]) if takes_values && possible.is_empty() => format!(" {name}"),
            _ if takes_values => format!(" {}", possible.join("/")),
            _ => String::new(),
        };
        let (long, help) = (argument.get_long().unwrap(), argument.get_help().unwrap());
        format!("| `--{long}{value}` | {} | {} | {help} |\n", code(variable), code(default))
    };
    format!(
        "| flag | variable | default | |\n| --- | --- | --- | --- |\n{}",
        String::from_iter(settings(command).map(row))
    )
}

/// `UPDATE_GOLDEN=1` rewrites the tables.
#[test]
fn the_page_of_settings_says_what_the_help_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    for command in commands() {
        let page = std::fs::read_to_string(&path).unwrap();
        let (begin, end) = (format!("<!-- begin {command} -->\n"), format!("<!-- end {command} -->"));
        let expected =
            [page.split_once(&begin).unwrap().0, &begin, &table(&command), &end, page.split_once(&end).unwrap().1];
        match std::env::var_os("UPDATE_GOLDEN") {
            Some(_) => std::fs::write(&path, expected.concat()).unwrap(),
            None => assert!(page == expected.concat(), "the flags have changed; UPDATE_GOLDEN=1 rewrites the page"),
        }
    }
}
