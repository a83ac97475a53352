<?php

declare(strict_types=1);

namespace Bench\Sites;

use InvalidArgumentException;

/**
 * An application in the folder of its name. Its install.php fills the database and writes the file `title`.
 * Its index.php serves the pages, /sign-in and /flush.
 */
abstract class Site
{
    public const EXTENSIONS = [
        'mysqlnd', 'mysqli', 'pdo', 'pdo_mysql', 'ctype', 'iconv', 'mbstring', 'tokenizer', 'dom', 'xml', 'fileinfo',
    ];
    public const REDIS = 'Redis';
    public const NO_STORE = 'no store';

    /** @param string $framework the file that loads it */
    protected function __construct(public readonly string $name, public readonly string $framework)
    {
    }

    /** @return list<string> ours first */
    abstract public function stores(): array;

    /** @return array<string, array{path: string, isSignedIn: bool, shows: string}> by title */
    abstract public function pages(): array;

    /** Writes the files that make the site use this store. */
    abstract public function configure(string $folder, string $store, string $database, string $redis): void;

    /**
     * A file in the folder that an environment variable names, or null if the variable is empty.
     *
     * @throws InvalidArgumentException if the folder lacks the file
     */
    protected static function namedFile(string $variable, string $file): ?string
    {
        $folder = (string) getenv($variable);
        if ($folder !== '' && !is_file("$folder/$file")) {
            throw new InvalidArgumentException("$variable must name a folder with $file, and $folder has none");
        }
        return $folder === '' ? null : (string) realpath("$folder/$file");
    }
}
