<?php

// What the command and the status page share.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

require __DIR__ . '/words.php';
require __DIR__ . '/Samples.php';
require __DIR__ . '/Facts.php';
require __DIR__ . '/HitRate.php';
require __DIR__ . '/Trouble.php';
require __DIR__ . '/troubles.php';
require __DIR__ . '/members.php';
require __DIR__ . '/states.php';
require __DIR__ . '/zones.php';
require __DIR__ . '/clocks.php';
require __DIR__ . '/memory.php';
require __DIR__ . '/sessions.php';
require __DIR__ . '/snapshots.php';
require __DIR__ . '/calls.php';
