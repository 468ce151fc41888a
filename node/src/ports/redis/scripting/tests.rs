//! Tests of the interpreter with a mock host. `tests/redis/support/scripts.txt` compares it with Redis.

use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};

use super::budget::{Budget, Limit};
use super::{COMPILED_BYTES_LIMIT, Flags, Host, Interpreter, Script};
use crate::base::kill_switch::KillSwitch;
use crate::base::trials::first_or_all;
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::{Args, Protocol, Reply};
use crate::protocols::libraries::Callee;

/// Records the commands, and replies to each with its last argument as raw RESP.
#[derive(Default)]
struct MockHost {
    commands: Vec<String>,
    long_runs: usize,
    kill_switch: Arc<KillSwitch>,
    limits: ScriptLimits,
}

impl Host for MockHost {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, output: &mut BytesMut) {
        let words: Vec<_> = args.from(0).map(String::from_utf8_lossy).collect();
        self.commands.push(format!("{}: {}", protocol.number(), words.join(" ")));
        output.extend_from_slice(args.at(args.len() - 1));
    }

    fn is_permitted(&mut self, args: Args<'_>) -> Result<bool, String> {
        Ok(args.at(0) == b"get")
    }

    fn runs_long(&mut self) -> Weak<KillSwitch> {
        self.long_runs += 1;
        Arc::downgrade(&self.kill_switch)
    }

    fn limits(&mut self) -> ScriptLimits {
        self.limits
    }
}

struct Fixture {
    interpreter: Interpreter,
    host: MockHost,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        Self { interpreter: Interpreter::new(seed).unwrap(), host: MockHost::default() }
    }

    /// Returns the reply in RESP3 with spaces for line ends, or the error text.
    fn eval(&mut self, source: &str) -> Result<String, String> {
        let script = Script::new(Bytes::copy_from_slice(source.as_bytes()));
        let (keys, argv, mut output) = ([&b"key"[..]].into_iter(), [].into_iter(), BytesMut::new());
        let mut reply = Reply::new(&mut output, Protocol::Resp3);
        let result = self.interpreter.run(&script, keys, argv, &mut self.host, &mut reply);
        assert_eq!(result.is_err(), output.is_empty());
        result.map(|()| String::from_utf8_lossy(&output).replace("\r\n", " ").trim_end().to_owned())
    }

    #[track_caller]
    fn assert_fails(&mut self, source: &str, expected: &str) {
        let error = self.eval(source).unwrap_err();
        assert!(error.contains(expected), "{source:.200}: {error:.400}");
        assert_eq!(self.eval("return #string.rep('a', 2^24)").unwrap(), ":16777216", "after {source:.200}");
    }
}

#[test]
fn flags_are_read_from_the_first_line() {
    assert_eq!(Flags::of(b"return 1"), Ok(Flags::default()));
    let flags = Flags::of(b"#!lua flags=no-writes,no-cluster\nreturn 1");
    assert_eq!(flags, Ok(Flags { declared: true, no_writes: true, allow_oom: false }));
}

#[test]
fn script_is_killed_unless_it_has_written_first() {
    let source = "for _ = 1, 500 do pcall(function() for _ = 1, 100 do end end) end return 1";
    let mut lua = Fixture::new(0);
    assert!(lua.host.kill_switch.kill() && !lua.host.kill_switch.disarm());
    assert!(lua.eval(source).unwrap_err().starts_with("ERR Script killed by user"));
    lua.host.kill_switch = Arc::default();
    assert!(lua.host.kill_switch.disarm() && !lua.host.kill_switch.kill());
    assert_eq!(lua.eval(source).unwrap(), ":1");
}

#[test]
fn library_keeps_its_variables_until_they_take_too_much_memory() {
    let source = "#!lua name=l\nlocal kept = {} redis.register_function('f', function(_, args) \
        kept[#kept + 1] = string.rep('x', args[1]) .. #kept return #kept end)";
    let (mut lua, source) = (Fixture::new(0), Bytes::from_static(source.as_bytes()));
    let library = lua.interpreter.inspect(source.clone(), ScriptLimits::default()).unwrap();
    assert_eq!((&library.name[..], &library.functions[0].name[..]), ("l", "f"));
    let callee = Callee { version: rumour_crdt::Stamp::ZERO, source, flags: 0 };
    let counts = ["1", "1", "12000000", "12000000", "12000000", "1"].map(|bytes| {
        let (keys, argv, mut output) = ([].into_iter(), [bytes.as_bytes()].into_iter(), BytesMut::new());
        let mut reply = Reply::new(&mut output, Protocol::Resp2);
        lua.interpreter.call(&callee, b"f", keys, argv, &mut lua.host, &mut reply).unwrap();
        output[1]
    });
    assert_eq!(&counts, b"123451");
}

#[test]
fn commands_reach_the_host_without_losing_digits() {
    let mut lua = Fixture::new(0);
    let source =
        r"redis.call(KEYS[1], 0.1, 2^53, 1e17, '+OK\r\n') server.setresp(3) return redis.call('#f\r\n')";
    assert_eq!(lua.eval(source).unwrap(), "#f");
    assert_eq!(lua.host.commands, ["2: key 0.1 9007199254740992 100000000000000000 +OK\r\n", "3: #f\r\n"]);
    assert_eq!(
        lua.eval("return {redis.acl_check_cmd('get'), redis.acl_check_cmd('set')}").unwrap(),
        "*2 :1 _"
    );
}

#[test]
fn first_two_arguments_reach_the_host_whatever_their_type_and_length() {
    let mut lua = Fixture::new(0);
    let long = format!("a {}", "k".repeat(5_000));
    for (words, sent) in [
        ("'a', 'b'", "a b"),
        ("'a', 2^60", "a 1152921504606846976"),
        ("-0.5, ''", "-0.5 "),
        ("'a', ('k'):rep(5000)", long.as_str()),
    ] {
        assert_eq!(lua.eval(&format!(r"return redis.call({words}, '+OK\r\n').ok")).unwrap(), "$2 OK");
        assert_eq!(lua.host.commands.pop(), Some(format!("2: {sent} +OK\r\n")));
    }
    for words in ["nil", "'a', nil", "nil, 'b'", "'a', 'b', nil", "'a', {}", "nil, nil, 'c'"] {
        lua.assert_fails(&format!("return redis.pcall({words})"), "must be strings or integers");
    }
    assert!(lua.host.commands.is_empty());
}

#[test]
fn replies_pass_through_a_script_unchanged() {
    let mut lua = Fixture::new(0);
    for reply in ["*3 +a -B :1", "%1 $1 a ~1 ,1.5", "(123", "=5 mkd:a", "#t", "_"] {
        let source = format!(r"redis.setresp(3) return redis.call('{}\r\n')", reply.replace(' ', r"\r\n"));
        assert_eq!(lua.eval(&source).unwrap(), reply);
    }
    lua.assert_fails(r"redis.call('*999999999999\r\n')", "cannot be read");
}

#[test]
fn caught_errors_are_strings() {
    let mut lua = Fixture::new(0);
    for source in [
        "return type(select(2, pcall(cjson.decode, '')))",
        "return select(2, xpcall(function() bit.bnot() end, type))",
        "return type(select(2, coroutine.resume(coroutine.create(function() struct.pack() end))))",
        "return type(select(2, pcall(coroutine.wrap(function() cmsgpack.pack() end))))",
    ] {
        assert_eq!(lua.eval(source).unwrap(), "$6 string", "{source}");
    }
}

#[test]
fn scripts_do_not_affect_later_scripts() {
    let probe =
        r"return {math.random(1e9), tostring({}), cjson.encode(1/3), redis.call(':1\r\n'), true, #KEYS}";
    let [first, second] = [
        "return 1",
        "math.randomseed(1) tostring({}) cjson.encode_number_precision(1) redis.setresp(3) KEYS[2] = 1 error()",
    ]
    .map(|earlier| {
        let mut lua = Fixture::new(7);
        lua.eval(earlier).ok();
        (lua.eval(probe).unwrap(), lua.host.commands)
    });
    assert_eq!(first, second);
    assert!(first.0.contains("table: 0x00000001"), "{first:?}");
}

#[test]
fn each_json_instance_has_its_own_settings() {
    let source = "cjson.encode_number_precision(1) local first = cjson.new() first.encode_number_precision(2) \
        return {cjson.encode(1/3), first.encode(1/3), first.new().encode(1/8), first.decode('[7]')[1]}";
    assert_eq!(Fixture::new(0).eval(source).unwrap(), "*4 $3 0.3 $4 0.33 $5 0.125 :7");
}

#[test]
fn random_numbers_depend_on_the_seed_and_differ_between_runs() {
    let draw_twice = |seed| {
        let mut lua = Fixture::new(seed);
        [(); 2].map(|()| lua.eval("return math.random(1e9)").unwrap())
    };
    assert_eq!(draw_twice(1), draw_twice(1));
    assert_ne!(draw_twice(1), draw_twice(2));
    assert_ne!(draw_twice(1)[0], draw_twice(1)[1]);
}

#[test]
fn every_reachable_table_is_read_only() {
    let source = "
        local seen = {}
        local function visit(value)
            if type(value) ~= 'table' or seen[value] then return end
            seen[value] = true
            assert(not pcall(rawset, value, 'x', 1))
            visit(getmetatable(value))
            for _, member in pairs(value) do visit(member) end
        end
        visit(_G) visit(getmetatable('')) visit(getmetatable(cjson.null))";
    let mut lua = Fixture::new(0);
    lua.eval(source).unwrap();
    for name in ["load", "loadstring", "loadfile", "setfenv", "buffer", "vector", "utf8", "rawlen"] {
        lua.assert_fails(&format!("return {name}"), "nonexistent global variable");
    }
}

#[test]
fn host_is_notified_once_of_a_long_script() {
    let mut lua = Fixture::new(0);
    let sources = [
        "for i = 1, 1e5 do end",
        "string.find(('a'):rep(400), 'a*b')",
        // These are charged so many steps at once that no interrupt reaches the next check.
        "local text = cjson.encode(('a'):rep(5000)) for i = 1, 500 do cjson.decode(text) end",
        "local text = ('a'):rep(5000) for i = 1, 500 do redis.sha1hex(text) end",
        r"local text = ('a'):rep(5000) for i = 1, 500 do redis.call(text, ':1\r\n') end",
        "cjson.decode('[' .. ('1,'):rep(1e5) .. '1]')",
    ];
    for (runs, source) in sources.iter().enumerate() {
        lua.eval(source).unwrap();
        assert_eq!(lua.host.long_runs, runs + 1, "{source}");
    }
}

#[test]
fn endless_loop_cannot_catch_its_end() {
    let mut lua = Fixture::new(0);
    lua.host.limits.time /= 10;
    let source = r"
        local function spin() while true do end end
        pcall(xpcall, function() coroutine.resume(coroutine.create(spin)) redis.call(':1\r\n') end, spin)
        redis.call(':1\r\n')";
    lua.assert_fails(source, "Script exceeded");
    assert!(lua.host.commands.is_empty());
}

#[test]
fn work_is_limited_without_the_clock() {
    let budget = Budget::new();
    assert_eq!((0..100).take_while(|_| budget.charge(64_000_000).is_ok()).count(), 49);
    assert_eq!(budget.exceeded(), Some(Limit::Steps(50_000_000)));
}

#[test]
fn catastrophic_searches_are_ended() {
    let mut lua = Fixture::new(0);
    lua.assert_fails("pcall(string.find, ('a'):rep(2^22), ('a'):rep(2^21) .. 'b', 1, true)", "long pattern");
    lua.host.limits.time /= 10;
    lua.assert_fails("pcall(string.find, ('a'):rep(99), ('a*'):rep(30) .. 'b')", "Script exceeded");
}

#[test]
fn exhausted_memory_cannot_be_caught() {
    let mut lua = Fixture::new(0);
    for body in [
        "string.rep('a', 2^29)",
        "local s = 'a' while true do s = s .. s end",
        "local t = {} for i = 1, 1e9 do t[i] = ('a'):rep(999) .. i end",
        "local s = ('a'):rep(2^24) cmsgpack.pack(s, s, s, s, s)",
        "local s = ('a'):rep(2^24) redis.call(s, s, s, s, s)",
        "local s = ('a'):rep(2^24) struct.pack('sss', s, s, s)",
    ] {
        for catch in
            first_or_all(["pcall(f)", "xpcall(f, type)", "coroutine.resume(coroutine.create(f))", "f()"])
        {
            lua.assert_fails(&format!("local function f() {body} end {catch} return 1"), "memory limit");
        }
    }
    assert_eq!(lua.eval("pcall(error, 'queue: not enough memory') return 1").unwrap(), ":1");
}

#[test]
fn endless_recursion_fits_on_a_small_stack() {
    let test = || {
        let mut lua = Fixture::new(0);
        // Each level also runs the deepest conversions.
        let deep = "local t = {} t.a = t pcall(cjson.encode, t) pcall(cjson.decode, ('['):rep(999)) \
                    pcall(cmsgpack.unpack, ('\\145'):rep(999)) pcall(string.find, ('a'):rep(999), ('a?'):rep(999))";
        lua.assert_fails("local function f() return 1 + f() end f()", "stack overflow");
        for step in [
            "return setmetatable({}, {__index = f}).x",
            "tostring(setmetatable({}, {__tostring = f}))",
            "string.gsub('a', 'a', f)",
            "table.sort({1, 2}, f)",
            "coroutine.wrap(f)()",
        ] {
            for body in [step.to_owned(), format!("{deep} {step}")] {
                lua.assert_fails(&format!("local function f() {body} end f()"), "stack overflow");
            }
        }
        for (open, close) in
            [("(", ")"), ("{", "}"), ("function() return ", " end"), ("-", ""), ("'a'..", "")]
        {
            let nested =
                |depth| format!("local x = {}1{}", format!("{open} ").repeat(depth), close.repeat(depth));
            lua.eval(&nested(60)).unwrap();
            lua.assert_fails(&nested(9999), "too many syntax levels");
        }
        for link in ["+x", ".a", "()", ":a()", "[x]", " and x", " or x", "==x"] {
            let chain = |len| format!("local function f(x) return x{} end", link.repeat(len));
            lua.eval(&chain(100)).unwrap();
            lua.eval(&chain(390)).ok();
            lua.assert_fails(&chain(9999), "Error compiling script");
        }
        let chains =
            format!("return {}KEYS{}", "(".repeat(150), format!("{})", ".a".repeat(300)).repeat(150));
        lua.assert_fails(&chains, "too many syntax levels");
        assert!(
            lua.eval("local t = {} t[1] = t return t").unwrap().ends_with("-ERR reached lua stack limit")
        );
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn oversized_result_is_an_error() {
    let source = "local t = {('a'):rep(2^20)} t[2], t[3] = t, t return t";
    Fixture::new(0).assert_fails(source, "too large for a reply");
}

#[test]
fn compiled_scripts_take_bounded_memory() {
    let mut lua = Fixture::new(0);
    let text = "a".repeat(100_000);
    for index in 0..50 {
        assert_eq!(
            lua.eval(&format!("return #tostring('{text}') + {index}")),
            Ok(format!(":{}", 100_000 + index))
        );
        assert!(lua.interpreter.compiled_bytes <= COMPILED_BYTES_LIMIT);
    }
    assert!(lua.interpreter.compiled.len() < 50);
}

#[test]
fn interpreter_can_move_between_threads() {
    let mut lua = Fixture::new(0);
    assert_eq!(std::thread::spawn(move || lua.eval("return 1")).join().unwrap().unwrap(), ":1");
}
