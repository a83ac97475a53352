<?php
// Prints "ran" and the pid, which shows that the limiter allowed the request.
include __DIR__ . '/included.php';
echo 'ran ', getmypid(), ' ', ephpm_kv_degraded() ? 'degraded' : 'whole';
