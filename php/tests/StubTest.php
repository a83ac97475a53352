<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PhpParser\Node;
use PhpParser\NodeFinder;
use PhpParser\ParserFactory;
use PHPStan\PhpDocParser\Ast\PhpDoc\InvalidTagValueNode;
use PHPStan\PhpDocParser\Ast\PhpDoc\PhpDocNode;
use PHPStan\PhpDocParser\Lexer\Lexer;
use PHPStan\PhpDocParser\Parser\ConstExprParser;
use PHPStan\PhpDocParser\Parser\PhpDocParser;
use PHPStan\PhpDocParser\Parser\TokenIterator;
use PHPStan\PhpDocParser\Parser\TypeParser;
use PHPUnit\Framework\TestCase;

/** What IDEs and PHPStan know of the functions. php-tests/stub_reflection.phpt compares the declarations with the functions. */
final class StubTest extends TestCase
{
    /** PHPStan reports a stub that is not as it should be to all who use it. */
    public function testPhpstanUnderstandsTheDocumentation(): void
    {
        $functions = self::find(__DIR__ . '/../stubs/ephpm_kv.stub.php', Node\Stmt\Function_::class);
        $this->assertNotEmpty($functions);
        foreach ($functions as $function) {
            $doc = self::parse($function->getDocComment()->getText());
            $names = [];
            foreach ($doc->getTags() as $tag) {
                $this->assertNotInstanceOf(InvalidTagValueNode::class, $tag->value, "$function->name: $tag");
            }
            foreach ([...$doc->getParamTagValues(), ...$doc->getReturnTagValues()] as $value) {
                $names[] = $value->parameterName ?? 'returns';
                $this->assertDoesNotMatchRegularExpression('/\barray(?![<{])/', (string)$value->type, "$function->name: an array of what?");
            }
            $declared = array_map(static fn(Node\Param $parameter): string => "\${$parameter->var->name}", $function->params);
            $this->assertSame([...$declared, 'returns'], $names, (string)$function->name);
        }
    }

    public function testTheExamplesCallTheFunctionsAsDeclared(): void
    {
        $calls = 0;
        foreach (glob(__DIR__ . '/../../examples/*.php') as $file) {
            foreach (self::find($file, Node\Expr\FuncCall::class) as $call) {
                if (!$call->name instanceof Node\Name || !str_starts_with((string)$call->name, 'ephpm_')) {
                    continue;
                }
                $calls++;
                $place = basename($file) . ":{$call->getLine()}: $call->name()";
                $this->assertTrue(function_exists((string)$call->name), "$place is no function");
                $function = new \ReflectionFunction((string)$call->name);
                $this->assertGreaterThanOrEqual($function->getNumberOfRequiredParameters(), count($call->args), $place);
                $this->assertLessThanOrEqual($function->getNumberOfParameters(), count($call->args), $place);
            }
        }
        $this->assertGreaterThan(10, $calls);
    }

    /**
     * @template T of Node
     * @param class-string<T> $class
     * @return list<T>
     */
    private static function find(string $file, string $class): array
    {
        $code = (new ParserFactory())->create(ParserFactory::PREFER_PHP7)->parse(file_get_contents($file));
        return (new NodeFinder())->findInstanceOf($code, $class);
    }

    private static function parse(string $comment): PhpDocNode
    {
        $constants = new ConstExprParser();
        $parser = new PhpDocParser(new TypeParser($constants), $constants);
        return $parser->parse(new TokenIterator((new Lexer())->tokenize($comment)));
    }
}
