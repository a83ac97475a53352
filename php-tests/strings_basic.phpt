--TEST--
ePHPm's functions for strings: results and weak typing
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
show(ephpm_kv_mset([]), ephpm_kv_mget([]), ephpm_kv_mset(["a" => "one", 5 => -12, "empty" => ""], 60), ttl("5", 60));
show(ephpm_kv_mget(["x" => "a", "missing", 5, "empty", "a"]), ephpm_kv_incr("5"));
show(array_map(ephpm_kv_strlen(...), ["a", 5, "empty", "missing"]), array_map(ephpm_kv_type(...), [5, "empty", "missing"]));
show(ephpm_kv_getex("a", "90"), ttl("a", 90), ephpm_kv_getex("empty", 0), ephpm_kv_ttl("empty"), ephpm_kv_getex("missing", 5));
show(ephpm_kv_persist(5), ephpm_kv_persist(5), ephpm_kv_ttl("5"), ephpm_kv_persist("missing"));
show(ephpm_kv_set_if_eq("a", "no", "x"), ephpm_kv_set_if_eq("missing", "", "x"), ephpm_kv_set_if_eq("a", "one", 2, "-1"), ttl("a", 90));
show(ephpm_kv_set_if_eq("a", 2, "3", 30), ttl("a", 30), ephpm_kv_set_if_eq("a", "3", "4"), ephpm_kv_ttl("a"));
show(ephpm_kv_del_if_eq("a", "04"), ephpm_kv_del_if_eq("a", 4), ephpm_kv_del_if_eq("a", ""));
show(ephpm_kv_getdel(5), ephpm_kv_getdel(5), ephpm_kv_getdel("empty"), ephpm_kv_keys());

$text = "referenced";
$object = new class {
    public function __toString(): string
    {
        return "0";
    }
};
show(ephpm_kv_mset([1.5, true, null, &$text, $object]), ephpm_kv_mget([$object, true, 2.0, 3, 4]));
$large = random_bytes(1 << 20);
show(ephpm_kv_mset(["\0\xff" => $large]), ephpm_kv_strlen("\0\xff"), ephpm_kv_mget(["\0\xff"]) === [$large], ephpm_kv_getdel("\0\xff") === $large);
?>
--EXPECT--
true [] true 60
["one",null,"-12","","one"] -11
[3,3,0,0] ["string","string","none"]
"one" 90 "" -1 null
true false -1 false
false false true 90
true 30 true -1
false true false
"-11" null "" []
true ["1.5","1","","referenced","0"]
true 1048576 true true
