--TEST--
Two locations with one name count apart, an edit keeps the counts, and a rule keeps its label in the metrics
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

require __DIR__ . "/requests.inc";
$at = fn(string $path, string $limit) => passed("$limit name=form", more: ["REQUEST_URI" => $path]);
show("neighbours", $at("/search?q=a", "9/h"), $at("/login", "3/h"));
show("an edit", $at("/login/", "5/h"));
show("a second rule", $at("/login", "6/h 99/day"));
preg_match_all('/rule="(form.*)",decision="allowed"} (\d+)/', ephpm_kv_metrics(), $found);
show("labels", array_combine($found[1], $found[2]));
foreach (["/api/v1", "/index.php"] as $start) {
    $name = md5($start);
    $below = fn(string $path, string $limit) => passed("$limit name=$name", more: ["REQUEST_URI" => $start . $path]);
    show($start, $below("/search", "9/h"), $below("/login", "3/h"), $below("/login/7", "5/h"));
}
?>
--EXPECT--
neighbours: [9,3]
an edit: [2]
a second rule: [1]
labels: [{"form":"15","form/day":"1"}]
/api/v1: [9,3,2]
/index.php: [9,3,2]
