<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Results whose keys stay strings. An array would turn the key '123' into an integer.
 *
 * @internal
 * @extends \ArrayObject<string, mixed>
 */
final class StringKeys extends \ArrayObject
{
    /**
     * @param array<mixed> $results
     * @return iterable<string, mixed> the array itself, if all its keys are strings
     */
    public static function of(array $results): iterable
    {
        return array_filter(array_keys($results), is_int(...)) === [] ? $results : new self($results);
    }

    public function getIterator(): \Generator
    {
        foreach ($this->getArrayCopy() as $key => $result) {
            yield (string)$key => $result;
        }
    }
}
