use super::*;

const KEY: &str = "{\"key\":\"a\",\"value\":\"1\"}\n";

fn source_from_bytes(bytes: &[u8]) -> Result<ImportSource, CliError> {
    ImportSource::new(io::Cursor::new(bytes.to_vec()), "it")
}

/// Returns the lines that are sent for a file, or the error message.
fn converted_lines(bytes: &[u8]) -> Result<String, String> {
    let mut all = Vec::new();
    let mut source = source_from_bytes(bytes).map_err(|error| error.to_text())?;
    while source.append_next_line(&mut all).map_err(|error| error.to_text())? {}
    Ok(String::from_utf8(all).expect("lines are text"))
}

#[test]
fn import_source_counts_lines_and_keys_and_detects_truncation() {
    let manifest = "{\"export\":{\"format\":1}}\n";
    let cut = |text: &str| {
        assert_eq!(converted_lines(text.as_bytes()).as_deref(), Ok(text));
        let mut source = source_from_bytes(text.as_bytes()).expect("an export");
        while source.append_next_line(&mut Vec::new()).expect("memory can be read") {}
        (source.lines_read, source.truncation_reason())
    };
    let end = |keys| format!("{{\"end\":{{\"keys\":{keys}}}}}");
    assert_eq!(cut(&format!("{manifest}{KEY}{KEY}{}", end(2))), (4, None));
    assert_eq!(cut(&format!("{manifest}{{ \"key\": \"a\" }}\r\n{}", end(1))), (3, None));
    let (lines, why) = cut(&format!("{manifest}{KEY}{}\n", end(2)));
    assert_eq!((lines, why.as_deref()), (3, Some("its end marker counts 2 keys, but 1 were read")));
    assert!(cut(&format!("{manifest}{KEY}")).1.is_some_and(|why| why.contains("no end mark")));
    let within = format!("{manifest}{KEY}{{\"key\":\"b\",\"val");
    let whole = format!("{manifest}{KEY}");
    assert_eq!(converted_lines(within.as_bytes()), Ok(whole.clone()), "cut within a line");
    let many: String = (0..9_000).map(|key| format!("{{\"key\":\"{key}\",\"value\":\"\"}}\n")).collect();
    let mut packed = gzip(format!("{manifest}{many}").as_bytes());
    packed.truncate(packed.len() - 999);
    let came = converted_lines(&packed).expect("all before the cut can be read");
    assert!(100_000 < came.len() && came.ends_with("}\n"), "cut after it was packed");
    let endless = "x".repeat(usize::try_from(error::LINE_BYTES_MAX).expect("8 MiB") + 1);
    assert!(converted_lines(format!("{manifest}{endless}").as_bytes()).is_err_and(|why| why.contains("too long")));
}

#[track_caller]
fn assert_converts_to(text: &str, expected: &str) {
    assert_eq!(converted_lines(text.as_bytes()).as_deref(), Ok(expected), "{text:?}");
    let marked: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(converted_lines(&marked).as_deref(), Ok(expected), "{text:?} in UTF-16");
    assert_eq!(converted_lines(&gzip(&marked)).as_deref(), Ok(expected), "{text:?} in UTF-16, packed");
}

#[track_caller]
fn assert_rejected(text: &str, words: &[&str]) {
    let why = converted_lines(text.as_bytes()).expect_err(text);
    assert!(words.iter().all(|word| why.contains(word)), "{text:?}: {why}");
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(bytes, flate2::Compression::fast());
    encoder.read_to_end(&mut packed).expect("memory can be read");
    packed
}

const AB: &str = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"x,\\ny\"}\n";

#[test]
fn import_reads_json_objects_in_any_layout() {
    assert_converts_to(AB, AB);
    assert_converts_to(&AB.replace('\n', "\r\n"), AB);
    assert_converts_to(&AB.replace('\n', "\r"), AB);
    assert_converts_to(AB.trim_end(), AB);
    let list = format!("[{}]", AB.trim_end().replace('\n', ", "));
    assert_converts_to(&list, AB);
    // Each keeps the number of the line that it begins on.
    let manifest = "{\"export\":{\"format\":1,\"cluster\":\"\",\"version\":\"\",\"at_ms\":0}}\n";
    let (a, b) = AB.split_at(AB.find('\n').expect("two lines") + 1);
    let pretty = "[\n  {\n    \"key\": \"a\",\n    \"value\": 1\n  },\n  {\"value\": \"x,\\ny\", \"key\": \"b\"}\n]\n";
    assert_converts_to(pretty, &format!("{manifest}{a}\n\n\n{b}"));
    assert_converts_to("\n\n{\"key\": \"a\", \"value\": \"1\"}", &format!("{manifest}\n{a}"));
    assert_converts_to(
        "{\"key64\": \"_w\", \"value\": true, \"ttl\": \"60s\", \"revision\": \"7\"}\n{\"end\": {\"keys\": 1}}",
        "{\"key64\":\"_w\",\"value\":\"true\",\"ttl_ms\":60000}\n",
    );
    let long = format!("{{\"key\":\"a\",\"value\":\"{}\"}}\n", "v".repeat(200_000)).repeat(3);
    assert_converts_to(&long, &long);

    assert_rejected("{\"key\": \"a\", \"value\": \"1\"}\n{\"key\": \"b\", \"val", &["it: line 2: EOF"]);
    assert_rejected("[{\"key\": \"a\", \"value\": \"1\"},\n", &["line 2", "its array is not closed"]);
    assert_rejected("{\"key\": \"a\",\n\"value\": 1.50}", &["line 2", "floating point", "tostring"]);
    assert_rejected("{\"key\": \"a\", \"value\": \"1\", \"owner\": 1}", &["line 1", "`owner`", "rename the field"]);
    assert_rejected("{\"a\": \"1\", \"b\": \"2\"}", &["line 1", "to_entries[]"]);
    assert_rejected("\n{\"key\": \"a\"}", &["line 2", "it has no value"]);
    assert_rejected("{\"key\": \"\", \"value\": \"1\"}", &["line 1", "its key is empty"]);
}

#[test]
fn csv_is_read_in_common_dialects() {
    let (a, b) = AB.split_at(AB.find('\n').expect("two lines") + 1);
    assert_converts_to("a,1\nb,\"x,\ny\"\n", AB);
    assert_converts_to("a;1\r\nb;\"x,\ny\"", AB);
    assert_converts_to("a\t1\rb\t\"x,\ny\"\t\t\r", AB);
    assert_converts_to("{a}1,one\n", "{\"key\":\"{a}1\",\"value\":\"one\"}\n");
    assert_converts_to("a,\n", "{\"key\":\"a\",\"value\":\"\"}\n");
    let manifest = "{\"export\":{\"format\":1,\"cluster\":\"\",\"version\":\"\",\"at_ms\":0}}\n";
    let named = format!("{manifest}{a}{b}");
    assert_converts_to("key,value\na,1\nb,\"x,\ny\"\n", &named);
    assert_converts_to("Value;KEY;\r\n1;a;\r\n\"x,\ny\";b;\r\n", &named);
    assert_converts_to("key, value\na, 1", &format!("{manifest}{a}"));
    assert_converts_to("sep=;\nkey;value\n\n;\na;1\n", &format!("{manifest}\n\n\n{a}"));
    assert_converts_to(
        "key,key64,value,ttl\n,_w,1,\nb,,2,5m\n",
        &format!(
            "{manifest}{}",
            "{\"key64\":\"_w\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\",\"ttl_ms\":300000}\n"
        ),
    );

    assert_rejected("a;1,5\nb;2,5\n", &["line 1", "key,value"]);
    assert_rejected("a,1\nb,2,3\n", &["line 2", "3 columns"]);
    assert_rejected("a, 1\nb, 2\n", &["line 1", "a space"]);
    assert_rejected("b,2\n\nkey,value\na,1\n", &["line 3", "above"]);
    assert_rejected("key,value,Key\na,1,b\n", &["line 1", "twice"]);
    assert_rejected("Key;TTL\na;1h\n", &["line 1", "lacks a key or value"]);
    assert_rejected("key,value\na,1\nb,2,3\n", &["line 3", "quote values"]);
    assert_rejected("key,value\n\n\nb\n", &["line 4", "it has no value"]);
    assert_rejected("key,value\na,\"1\nb,2\n", &["line 2", "quote"]);
    assert_rejected("key,value,ttl\na,1,soon\n", &["line 2", "soon"]);
    assert_rejected("words\n", &["line 1", "1 columns"]);
    for latin in [&b"key,value\na,gr\xfcn\n"[..], b"[\n{\"key\": \"a\", \"value\": \"gr\xfcn\"}]\n"] {
        let why = converted_lines(latin).expect_err("in a code page");
        assert!(why.contains("line 2") && why.contains("iconv"), "{why}");
    }
}

#[test]
fn a_file_that_is_named_as_json_gets_the_errors_of_json_unless_it_is_a_table() {
    let read = |name: &str, text: &str| -> Result<Vec<u8>, CliError> {
        let (mut source, mut lines) = (ImportSource::new(io::Cursor::new(text.to_owned()), name)?, Vec::new());
        while source.append_next_line(&mut lines)? {}
        Ok(lines)
    };
    for name in ["a.jsonl", "b/a.ndjson", "A.JSON", "a.jsonl.gz"] {
        for text in [format!("// exported\n{KEY}"), format!("// exported, today\n{KEY}"), "```json\n[\n".to_owned()] {
            let why = read(name, &text).unwrap_err().to_text();
            assert!(why.contains("line 1: expected value") && !why.contains("key,value"), "{name}: {why}");
        }
        for table in ["a,1\n", "My prices\nkey,value\na,1\n"] {
            assert!(read(name, table).unwrap().ends_with(KEY.as_bytes()), "{name}: {table}");
        }
    }
    assert!(read("a.csv", "words\n").unwrap_err().to_text().contains("key,value"));
}

#[test]
fn import_detects_binary_input_files() {
    for (bytes, words) in [
        (&b""[..], "empty"),
        (b" \r\n", "empty"),
        (b"\x28\xb5\x2f\xfd\x24\0", "zstdcat FILE"),
        (b"PK\x03\x04\x14\0", "CSV UTF-8"),
        (b"\x7fELF\x02\x01\x01\0", "not text"),
    ] {
        let why = converted_lines(bytes).expect_err("no text");
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn import_finds_the_export_end_marker_after_a_long_line() {
    let name = format!("steadfast-end-{}", std::process::id());
    let path = std::env::temp_dir().join(name);
    let long = "k".repeat(10_000);
    for (text, expected) in [
        (format!("{long}\n{{\"end\":{{\"keys\":1}}}}\n"), true),
        (format!("{{\"end\":{{\"keys\":1}}}}\n{long}\n"), false),
        (String::new(), false),
    ] {
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect();
        let packed = gzip(text.as_bytes());
        let cut = packed[..packed.len() / 2].to_vec();
        let whole = [text.clone().into_bytes(), utf16, packed];
        for (bytes, expected) in whole.map(|it| (it, expected)).into_iter().chain([(cut, false)]) {
            fs::write(&path, &bytes).expect("a temporary file");
            let mut file = File::open(&path).expect("just written");
            assert_eq!(has_end_marker(&mut file, bytes.len() as u64).expect("it can be read"), expected);
        }
    }
    fs::remove_file(&path).expect("it is ours");
    [FILE_BAR_TEMPLATE, SERVER_BAR_TEMPLATE]
        .iter()
        .for_each(|template| progress_bar(template, false).finish_and_clear());
}

const LONG_LIST: &[u8] = br#"{"export":{"format":1}}
{"key":"l","type":"list","items":["more"]}
{"key":"l","type":"list","items":["b"],"more":true}
{"key": "l", "more": true, "type": "list", "items": ["c"]}
{"key":"a","value":"1"}
{"end":{"keys":2}}
"#;

#[test]
fn a_collection_is_one_key_however_its_lines_are_spaced() {
    let mut source = source_from_bytes(LONG_LIST).unwrap();
    while source.append_next_line(&mut Vec::new()).unwrap() {}
    assert_eq!(source.truncation_reason(), None);
}

#[test]
fn a_resumed_import_begins_an_unfinished_collection_anew() {
    let resumed_after = |lines| source_from_bytes(LONG_LIST).unwrap().lines_of_whole_keys(lines).unwrap().0;
    assert_eq!([1, 2, 3, 4, 5].map(resumed_after), [1, 1, 1, 4, 5]);
}

#[test]
fn a_resumed_import_adds_nothing_to_a_key_that_was_kept() {
    let mut source = source_from_bytes(LONG_LIST).unwrap();
    source.skip_lines(3, Some(2)).unwrap();
    let mut rest = Vec::new();
    while source.append_next_line(&mut rest).unwrap() {}
    assert!(rest.starts_with(format!("\n{KEY}").as_bytes()));
}

#[test]
fn the_export_of_one_database_is_refused_for_another() {
    let export = &b"{\"export\":{\"format\":1,\"cluster\":\"\",\"version\":\"\",\"at_ms\":0,\"db\":3}}\n"[..];
    let mut source = ImportSource::new(export, "file").unwrap();
    source.skip_lines(1, None).unwrap();
    assert_eq!(
        [None, Some(3), Some(0), Some(5)].map(|db| source.check_goes_to(db).is_ok()),
        [true, true, false, false]
    );
}

#[test]
fn a_file_is_refused_if_two_of_its_keys_would_become_one() {
    let others = "{\"key\":\"b\",\"db\":2,\"value\":\"\"}\n{\"key64\":\"YQ\",\"db\":3,\"value\":\"\"}\n";
    for head in ["", "{\"export\":{\"format\":1}}\n"] {
        let checksum = |db| {
            let mut source = source_from_bytes(format!("{head}{KEY}{KEY}{others}").as_bytes()).unwrap();
            source.refuse_merged_keys(db);
            validate_and_sum_lines(&mut source).map_err(|error| error.to_string())
        };
        assert!(checksum(Some(3)).is_err_and(|why| why.contains("the key a in databases 0 and 3")));
        assert_eq!([0, 2].map(|db| checksum(Some(db)).unwrap()), [checksum(None).unwrap(); 2]);
    }
}

#[test]
fn csv_with_stray_quotes_or_byte_order_marks_is_refused() {
    assert_rejected("key,value\na,\"5\nb,2\nc,\"3\"\n", &["line 2", "closing quote"]);
    assert_rejected("key,value\r\na,1\r\nb,\"say \\\"hi\\\"\"\r\n", &["line 3", "closing quote"]);
    assert_rejected("a\t1\nb\t\"x\" y\n", &["line 2", "closing quote"]);
    assert_rejected("key,value\n\"a\", \"1\"\n", &["line 2", "a quote follows a space"]);
    assert_rejected("\u{feff}a,1\n\u{feff}b,2\n", &["line 2", "byte order mark"]);
}

#[test]
fn csv_may_begin_with_two_byte_order_marks() {
    for rows in ["a,1\n", "\"a\",\"1\"\n"] {
        assert_eq!(converted_lines(format!("\u{feff}\u{feff}{rows}").as_bytes()).as_deref(), Ok(KEY), "{rows}");
    }
}

#[test]
fn csv_goes_on_after_a_row_of_one_nul() {
    // A NUL among the bytes that tell the format would have the file refused.
    let long = "v".repeat(70_000);
    for rows in ["\0\n", "\0\n\0\n", "\"\0\"\r\n"] {
        let lines = converted_lines(format!("key,value\nlong,{long}\n{rows}a,1\n{rows}").as_bytes()).unwrap();
        assert!(lines.ends_with(KEY), "{rows:?}");
    }
}

#[test]
fn csv_keeps_all_that_is_between_quotes() {
    for end in ["\n", "\r\n", "\r"] {
        let text = ["key, value", "a, 5\" disk", "", ",", r#""b""" ," ""x"" ""#, r#"c,"""#].join(end);
        let lines = converted_lines(text.as_bytes()).unwrap();
        assert_eq!(
            Vec::from_iter(lines.lines().filter(|line| line.starts_with("{\"key"))),
            [r#"{"key":"a","value":"5\" disk"}"#, r#"{"key":"b\"","value":" \"x\" "}"#, r#"{"key":"c","value":""}"#],
            "{end:?}"
        );
    }
}

#[test]
fn import_says_how_to_make_lines_of_a_reformatted_export() {
    for text in ["[{\"export\":{\"format\":1}}]", "{\n  \"export\": {\"format\": 1}\n}\n"] {
        assert_rejected(text, &["'arrays[], objects | .'"]);
    }
}

#[test]
fn csv_says_which_title_it_leaves_out_and_which_key_may_be_a_sum() {
    let text = "My prices,,\n\nkey,value,Remarks\na,1,cheap\nTotal,1,\n";
    let (mut source, mut lines) = (source_from_bytes(text.as_bytes()).unwrap(), Vec::new());
    while source.append_next_line(&mut lines).unwrap() {}
    let lines = String::from_utf8(lines).unwrap();
    assert!(lines.contains(KEY) && !lines.contains("cheap"), "{lines}");
    let remarks = source.remarks_on_table().join("\n");
    for part in ["a title on line 1", "the key \"Total\" on line 5"] {
        assert!(remarks.contains(part), "{remarks}");
    }
}
