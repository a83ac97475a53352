--TEST--
ephpm_kv_mget() answers in the order of any array
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

ephpm_kv_mset(['a' => 'A', 'b' => 'B', 7 => 'seven']);
[$holes, $name] = [['x', 'a', 'b'], 'b'];
unset($holes[0]);
foreach ([['a', 'b'], [1 => 'a', 0 => 'b'], $holes, ['a', &$name], ['a', 7], []] as $keys) {
    echo json_encode(ephpm_kv_mget($keys)), "\n";
}
?>
--EXPECT--
["A","B"]
["A","B"]
["A","B"]
["A","B"]
["A","seven"]
[]
