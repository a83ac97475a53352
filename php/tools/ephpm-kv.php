<?php

// The command for operators: see docs/INSPECTING.md.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// The file that a PHP with other settings runs again.
const SCRIPT = __FILE__;

require __DIR__ . '/command/syntax.php';
require __DIR__ . '/report/all.php';
require __DIR__ . '/command/UsageError.php';
require __DIR__ . '/command/parse.php';
require __DIR__ . '/command/connect.php';
require __DIR__ . '/command/terminal.php';
require __DIR__ . '/command/Answer.php';
require __DIR__ . '/command/Commands.php';
require __DIR__ . '/command/HostCommands.php';
require __DIR__ . '/command/KeyCommands.php';
require __DIR__ . '/command/LockCommands.php';
require __DIR__ . '/command/RuleCommands.php';
require __DIR__ . '/command/ClientCommands.php';
require __DIR__ . '/command/PoolFiles.php';
require __DIR__ . '/command/CheckCommand.php';
require __DIR__ . '/transfer/all.php';
require __DIR__ . '/command/TransferCommands.php';
require __DIR__ . '/command/SwitchCommand.php';
require __DIR__ . '/command/sessions.php';
require __DIR__ . '/command/main.php';

exit(main(array_slice($_SERVER['argv'] ?? [], 1)));
