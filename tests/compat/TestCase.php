<?php

declare(strict_types=1);

namespace Ephpm\Kv\Compat;

use PHPUnit\Framework\Constraint\Constraint;
use PHPUnit\Framework\ExpectationFailedException;
use PHPUnit\Framework\TestFailure;

/** A test goes on after a failed assertion, so that a listed difference hides no later one. */
abstract class TestCase extends \PHPUnit\Framework\TestCase
{
    /** @var list<\Throwable> */
    private static array $failures = [];

    public static function assertThat(mixed $value, Constraint $constraint, string $message = ''): void
    {
        try {
            parent::assertThat($value, $constraint, $message);
        } catch (ExpectationFailedException $failure) {
            self::$failures[] = $failure;
        }
    }

    public function runBare(): void
    {
        try {
            parent::runBare();
        } catch (\Throwable $failure) {
            self::$failures[] = $failure;
        }
        [$failures, self::$failures] = [self::$failures, []];
        if ($failures !== []) {
            self::fail(implode(array_map(TestFailure::exceptionToString(...), $failures)));
        }
    }
}
