/**
 * Determines the address at which clients contact the router.
 * Source: spec/weave-net-2/cli.md 7 (WEAVE_HTTP_ADDR).
 */
import { RequestError } from '../core/errors.ts';
import { joinHostPort, parseIpOrNull } from '../core/ip.ts';
import { DEFAULT_HTTP_ADDRESS, DEFAULT_SOCKET_PATH } from './host-resource-names.ts';

export type ApiAddress =
  | { readonly kind: 'unix'; readonly path: string }
  | {
      readonly kind: 'tcp';
      readonly host: string;
      readonly port: number;
      /**
       * Whether this is the default address rather than one that the user specified. Clients only
       * use the default address if its listening socket belongs to root or the current user.
       */
      readonly isDefault?: true;
    };

/** Parses `host`, `:port`, `host:port` or the absolute path of a Unix socket. */
export function parseApiAddress(text: string): ApiAddress {
  if (text.startsWith('/')) return { kind: 'unix', path: text };
  // The last group of an IPv6 address without brackets is not a port.
  const match = parseIpOrNull(text) === null ? /^(.*):(\d+)$/.exec(text) : null;
  const [, host = text, port = ''] = match ?? [];
  if (Number(port) > 65_535)
    throw new RequestError('port-invalid', `${text}: the port must be at most 65535`);
  const [defaultHost = '', defaultPort = ''] = DEFAULT_HTTP_ADDRESS.split(':');
  const name = host.replace(/^\[(.*)\]$/, '$1');
  return {
    kind: 'tcp',
    host: name === '' || name === '0.0.0.0' ? defaultHost : name,
    port: Number(port === '' ? defaultPort : port),
  };
}

/**
 * Returns the endpoints to try, in order. If the user specified an endpoint, the defaults are not
 * tried, because a different router may be listening there.
 * @param socketOption The value of `--socket`, which may also be `host:port`.
 * @param httpAddress The value of `weave launch --http-addr`. It replaces the default TCP address.
 *   A router that is already running is still found at its socket.
 */
export function listCandidateApiAddresses(
  socketOption: string | null,
  env: Readonly<NodeJS.ProcessEnv>,
  httpAddress: string | null = null,
): ApiAddress[] {
  if (socketOption !== null) return [parseApiAddress(socketOption)];
  const named = [env['WEAVE_SOCKET'], env['WEAVE_HTTP_ADDR']].filter(
    (text): text is string => text !== undefined && text !== '',
  );
  if (httpAddress !== null) {
    return [...(named.length > 0 ? named : [DEFAULT_SOCKET_PATH]), httpAddress].map(
      parseApiAddress,
    );
  }
  if (named.length > 0) return named.map(parseApiAddress);
  const guess = parseApiAddress(DEFAULT_HTTP_ADDRESS);
  return [
    parseApiAddress(DEFAULT_SOCKET_PATH),
    guess.kind === 'tcp' ? { ...guess, isDefault: true } : guess,
  ];
}

export function formatApiAddress(endpoint: ApiAddress): string {
  if (endpoint.kind === 'unix') return endpoint.path;
  return joinHostPort(endpoint.host, endpoint.port);
}
