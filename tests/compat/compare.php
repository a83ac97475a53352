<?php

// Compares the results of a release's tests with its list of differences: compare.php LIST RESULTS
// Writes RESULTS/found.txt, the list as it would have to be. docs/design/testing.md describes the list.

declare(strict_types=1);

const SUITES = ['phpt', 'phpt-polyfill', 'library', 'library-polyfill'];

/** @return array<string, list<string>> what differs in each test of a JUnit file; nothing if the test passes */
function results(string $file): array
{
    $report = is_file($file) ? simplexml_load_file($file) : false;
    $cases = $report === false ? [] : $report->xpath('//testcase');
    $results = [];
    foreach ($cases ?: throw new RuntimeException("$file has no test: see the log beside it") as $case) {
        $isPhpt = preg_match('~([^/]+\.phpt) \(~', (string) $case['name'], $phpt);
        $test = $isPhpt ? $phpt[1] : basename(strtr((string) $case['class'], '\\', '/')) . "::{$case['name']}";
        $results[$test] ??= [];
        foreach ($case->xpath('failure|error|warning|skipped') as $fault) {
            $lines = array_map(rtrim(...), explode("\n", (string) $fault));
            // This leaves out equal lines, and PHPUnit's headings and traces.
            $lines = $isPhpt
                ? preg_grep('/^\d+[+-]/', $lines)
                : preg_grep('~^(?! |$|--- Expected$|\+\+\+ Actual$|@@ @@$|/.*:\d+$|\S+::test)~', $lines);
            array_push($results[$test], ...($lines ?: [trim("{$fault->getName()} {$fault['message']}$fault")]));
        }
    }
    return $results;
}

/** @return array<string, array<string, array{string, list<string>}>> the reason and the lines, by test and suite */
function listed(string $text): array
{
    $entries = [];
    foreach (array_slice(preg_split('/^== /m', $text), 1) as $entry) {
        if (!preg_match('/\A(.+) in ([a-z, -]+)\nwhy:(.*)\n((?s).+)/', rtrim($entry), $parts)) {
            throw new RuntimeException("this entry lacks its suites, its reason or its lines: $entry");
        }
        foreach (explode(', ', $parts[2]) as $suite) {
            if (isset($entries[$parts[1]][$suite])) {
                throw new RuntimeException("$parts[1] in $suite is listed twice");
            }
            $entries[$parts[1]][$suite] = [trim($parts[3]), explode("\n", $parts[4])];
        }
    }
    return $entries;
}

/** @param list<string> $patterns listed lines, in which `<n>` stands for a number, `<x>` for a hex one, `<t>` for a time */
function asListed(string $line, array $patterns): string
{
    foreach ($patterns as $pattern) {
        $quoted = preg_quote(preg_replace('/^<maybe>/', '', $pattern), '/');
        $expression = strtr($quoted, ['\<n\>' => '\d+', '\<x\>' => '[0-9a-f]+', '\<t\>' => '[\w :-]+']);
        // The width of a column follows its numbers.
        $expression = preg_replace('/ {2,}/', ' {2,}', $expression);
        if (preg_match("/^$expression$/D", $line)) {
            return $pattern;
        }
    }
    return $line;
}

/** @param array<string, array<string, list<string>>> $found the suites, by test and by the entry's text */
function listOf(array $found): string
{
    ksort($found);
    $list = '';
    foreach ($found as $test => $entries) {
        foreach ($entries as $text => $suites) {
            $list .= "\n== $test in " . implode(', ', $suites) . "\n$text\n";
        }
    }
    return $list;
}

[, $list, $folder] = $argv;
$text = file_get_contents($list);
$listed = listed($text);
[$passed, $failures, $found] = [0, [], []];
foreach (SUITES as $suite) {
    foreach (results("$folder/$suite.xml") as $test => $result) {
        [$why, $expected] = $listed[$test][$suite] ?? ['', []];
        $lines = array_map(fn(string $line): string => asListed($line, $expected), $result);
        $absent = array_diff(preg_grep('/^<maybe>/', $expected), $lines);
        $expected = array_values(array_diff($expected, $absent));
        if ($lines === []) {
            $passed += (int) ($expected === []);
            continue;
        }
        unset($listed[$test][$suite]);
        if ($lines !== $expected) {
            $failures[] = "$test in $suite differs, and not as listed"
                . implode(preg_filter('/^/', "\n  new:  ", array_diff($lines, $expected)))
                . implode(preg_filter('/^/', "\n  gone: ", array_diff($expected, $lines)));
            $why = rtrim("? $why");
        } elseif ($why === '' || $why[0] === '?') {
            $failures[] = "$test in $suite has no reason";
        } else {
            echo "listed  $test in $suite: $why\n";
            $passed++;
        }
        $found[$test][implode("\n", ["why: $why", ...$lines])][] = $suite;
    }
}
foreach ($listed as $test => $suites) {
    foreach (array_keys($suites) as $suite) {
        $failures[] = "$test in $suite is listed, and does not differ";
    }
}

file_put_contents("$folder/found.txt", rtrim(preg_split('/^== /m', $text)[0]) . "\n" . listOf($found));
foreach ($failures as $failure) {
    echo "FAILED  $failure\n";
}
if ($failures !== []) {
    echo "If no program breaks, copy $folder/found.txt to $list, and replace each \"?\" with the reason.\n";
}
printf("%d passed, %d failed\n", $passed, count($failures));
exit($failures === [] ? 0 : 1);
