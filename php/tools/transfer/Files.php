<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** The files of exports and imports. They hold sessions, so each new one has mode 0600 from its creation. */
final class Files
{
    /** @return resource the file, or the standard input for `-` */
    public static function read(string $file): mixed
    {
        // PHP cannot open a pipe by its link in /dev/fd, which a shell passes for <(...).
        $stream = self::open(match (true) {
            $file === '-', $file === '/dev/stdin' => 'php://stdin',
            preg_match('~^/(dev|proc/self)/fd/\d+$~D', $file) === 1 => 'php://fd/' . basename($file),
            is_dir(self::local($file)) => throw new RuntimeException("$file is a folder"),
            default => self::local($file),
        }, 'r');
        return stream_isatty($stream) ? throw new RuntimeException('the input is a terminal') : $stream;
    }

    /** For a file that another library opens. `$what` names it in an error. */
    public static function pathToRead(string $file, string $what): string
    {
        $path = self::local($file);
        return is_file($path) && is_readable($path) ? $path : throw new RuntimeException("cannot read $what $file");
    }

    /**
     * Replaces `$file` once all chunks are on the disk. `-` is the standard output.
     *
     * @param iterable<string> $chunks
     */
    public static function replace(string $file, iterable $chunks): void
    {
        if ($file === '-') {
            self::write(self::privateOutput(), $chunks, 'the output');
            return;
        }
        $path = self::local($file);
        if (is_link($path) || file_exists($path) && !is_file($path)) {
            throw new RuntimeException("$file is a link, a folder or a device: name a plain file, or - for a pipe");
        }
        $draft = self::create(dirname($path));
        self::removeAtEnd($draft);
        $stream = self::open($draft, 'r+');
        self::write($stream, $chunks, $file);
        error_clear_last();
        if (!@fsync($stream) || !@rename($draft, $path)) {
            throw self::failure("cannot write $file");
        }
    }

    /** @return resource a file without a name, which ends with this process */
    public static function temporary(): mixed
    {
        $path = self::create(sys_get_temp_dir());
        $stream = self::open($path, 'r+');
        unlink($path);
        return $stream;
    }

    /**
     * @param resource $stream
     * @param iterable<string> $chunks
     * @param string $what names the stream in an error
     */
    public static function write(mixed $stream, iterable $chunks, string $what): void
    {
        foreach ($chunks as $chunk) {
            if (@fwrite($stream, $chunk) !== strlen($chunk)) {
                throw self::failure("cannot write $what");
            }
        }
    }

    /** A shell removes the file if this process is killed. Many builds of PHP cannot catch a signal themselves. */
    private static function removeAtEnd(string $path): void
    {
        $command = ['sh', '-c', 'trap "" HUP INT QUIT TERM; echo; read -r _; rm -f "$0"', $path];
        $pipes = [];
        $shell = function_exists('proc_open') ? @proc_open($command, [['pipe', 'r'], ['pipe', 'w']], $pipes) : false;
        if (isset($pipes[1])) {
            // The line says that the shell ignores the signals.
            fgets($pipes[1]);
        }
        register_shutdown_function(static function () use ($path, $shell): void {
            @unlink($path);
            if ($shell !== false) {
                proc_close($shell);
            }
        });
    }

    /** @return resource */
    private static function privateOutput(): mixed
    {
        if (stream_isatty(STDOUT)) {
            throw new RuntimeException('an export has sessions, so it is not shown on a terminal: name a file');
        }
        // The shell has created this file, with its own umask.
        if (is_file('/proc/self/fd/1') && (int) fileperms('/proc/self/fd/1') & 0o077) {
            @chmod('/proc/self/fd/1', 0o600) || throw self::failure('others may read the output, and chmod fails');
        }
        return STDOUT;
    }

    /** Unlike a umask, the mode of tempnam() also holds in a folder with a default ACL. */
    private static function create(string $folder): string
    {
        $path = @tempnam($folder, 'ephpm-kv-draft-');
        if ($path !== false && dirname($path) === realpath($folder)) {
            return $path;
        }
        // PHP has fallen back on another folder.
        if ($path !== false) {
            unlink($path);
        }
        throw new RuntimeException("cannot create a file in $folder: it is missing, full or not writable");
    }

    /** @return resource */
    private static function open(string $path, string $mode): mixed
    {
        return @fopen($path, $mode) ?: throw self::failure("cannot open $path");
    }

    /** A path that PHP does not take for a URL. */
    private static function local(string $file): string
    {
        return str_starts_with($file, '/') ? $file : "./$file";
    }

    private static function failure(string $what): RuntimeException
    {
        $why = (string) preg_replace('/^.*(: |errno=\d+ )/s', '', error_get_last()['message'] ?? 'no reason is known');
        return new RuntimeException("$what: $why");
    }
}
