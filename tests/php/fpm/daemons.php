<?php
// Leaves two processes running and prints their pids.
echo exec('sleep 600 >/dev/null 2>&1 </dev/null & echo $!'), "\n";
$process = proc_open(['sh', '-c', 'sleep 600 >/dev/null 2>&1 </dev/null & echo $!'], [1 => ['pipe', 'w']], $pipes);
echo stream_get_contents($pipes[1]);
proc_close($process);
