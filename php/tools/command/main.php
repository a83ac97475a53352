<?php

// Runs a command, and prints its answer or its error.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use LogicException;
use RuntimeException;
use ValueError;

const GROUPS = [
    HostCommands::class,
    KeyCommands::class,
    LockCommands::class,
    RuleCommands::class,
    ClientCommands::class,
    CheckCommand::class,
    TransferCommands::class,
    SwitchCommand::class,
];

/**
 * @param list<string> $words the command line, without the program
 * @return int the exit status
 */
function main(array $words): int
{
    ini_set('memory_limit', '-1');
    set_error_handler(throw_warning(...), E_WARNING);
    error_reporting(E_ALL);
    // @mago-expect analysis:avoid-catching-error
    try {
        [$command, $arguments, $options] = parse($words);
        // A node of its own would hide the server's faults.
        putenv('EPHPM_KV_ATTACH_ONLY=1');
        $command === 'check' ? load_settings($options, $words) : connect($command, $options, $words);
        $answer = run($command, $arguments, $options);
        $format = JSON_PRETTY_PRINT | JSON_UNESCAPED_SLASHES | JSON_INVALID_UTF8_SUBSTITUTE;
        $text = isset($options['json']) ? (string) json_encode($answer->data, $format) : $answer->text;
        $answer->isAside ? fwrite(STDERR, "$text\n") : print "$text\n";
        if (ephpm_kv_degraded() && $command !== 'why') {
            note(ephpm_kv_degraded_reason(), 'degraded');
        }
        return $answer->status;
    } catch (UsageError | ValueError | RuntimeException $error) {
        // The user has called no PHP function.
        $plain = ['/^\w+\(\): /' => '', '/^Argument #\d \(\$(\w+)\)/' => 'the $1', '/^the to /' => 'the change '];
        $text = (string) preg_replace(array_keys($plain), $plain, $error->getMessage());
        note($text . ($error instanceof UsageError ? '; see ephpm-kv --help' : ''), 'error');
        if ($error instanceof ValueError && preg_match('/a request has met|fingerprint of no client/', $text)) {
            Commands::hint();
        }
        return $error instanceof RuntimeException ? 1 : 2;
    }
}

/**
 * @param list<string> $arguments
 * @param array<string, string> $options
 */
function run(string $command, array $arguments, array $options): Answer
{
    /** @var list<class-string<Commands>> $groups */
    $groups = GROUPS;
    foreach ($groups as $group) {
        $method = [new $group($options), $command];
        if (is_callable($method)) {
            /** @var Answer */
            return $method(...$arguments);
        }
    }
    throw new LogicException("no class of GROUPS has the command $command");
}

/** PHP keeps a warning that `@` has silenced for error_get_last(). */
function throw_warning(int $level, string $text): bool
{
    return error_reporting() & $level ? throw new RuntimeException($text) : false;
}
