<?php

declare(strict_types=1);

namespace Ephpm\Kv;

use Psr\Http\Message\ResponseFactoryInterface;
use Psr\Http\Message\ResponseInterface;
use Psr\Http\Message\ServerRequestInterface;
use Psr\Http\Server\MiddlewareInterface;
use Psr\Http\Server\RequestHandlerInterface;

/** A PSR-15 middleware that applies the `ephpm_ratelimit.` settings in a long-running server. Under php-fpm it does nothing. */
final class LimitRequests implements MiddlewareInterface
{
    public function __construct(private readonly ResponseFactoryInterface $responses)
    {
    }

    public function process(ServerRequestInterface $request, RequestHandlerInterface $handler): ResponseInterface
    {
        $answer = RequestLimit::apply($request->getServerParams(), $request->getHeaders());
        if ($answer['status'] === null) {
            $response = null;
            try {
                $response = $handler->handle($request);
            } finally {
                $challenge = $response?->getHeaderLine('WWW-Authenticate') ?? '';
                RequestLimit::finish($answer, $response?->getStatusCode(), $challenge);
            }
        } else {
            $response = $this->responses->createResponse($answer['status']);
            $response->getBody()->write($answer['body']);
        }
        foreach ($answer['headers'] as $name => $value) {
            // As under php-fpm, the application's own header wins.
            $isOwn = $answer['status'] === null && $response->hasHeader($name);
            $response = $isOwn ? $response : $response->withHeader($name, $value);
        }
        return $response;
    }
}
