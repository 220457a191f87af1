/**
 * Formats socket errors exactly as Weave Net 2 does, because users search for these messages. An
 * example is `dial tcp :0->192.0.2.1:6783: connect: connection refused`
 * (spec/weave-net-2/http-api.md 7).
 */
import { WeaveError } from '../../lib/core/errors.ts';
import { type Ip, isIpv6, joinHostPort, parseEndpoint } from '../../lib/core/ip.ts';
import type { DialError } from '../peer/close-reasons.ts';

/** Error messages, keyed by Node.js error code. */
const TEXTS: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'connection refused',
  ECONNRESET: 'connection reset by peer',
  ECONNABORTED: 'software caused connection abort',
  EHOSTUNREACH: 'no route to host',
  EHOSTDOWN: 'host is down',
  ENETUNREACH: 'network is unreachable',
  ENETDOWN: 'network is down',
  ETIMEDOUT: 'connection timed out',
  EPIPE: 'broken pipe',
  EADDRNOTAVAIL: 'cannot assign requested address',
  EADDRINUSE: 'address already in use',
  EACCES: 'permission denied',
  EPERM: 'operation not permitted',
  EMFILE: 'too many open files',
  ENFILE: 'too many open files in system',
  ENOBUFS: 'no buffer space available',
  EAFNOSUPPORT: 'this host has no address in that address family',
  EINVAL: 'invalid argument',
};

/**
 * Describes a failed outbound connection.
 * @param localIps The configured source addresses, or an empty list if the kernel chooses.
 */
export function describeDialFailure(
  error: Error,
  localIps: readonly Ip[],
  address: string,
): DialError {
  const remote = parseEndpoint(address);
  const localIp = localIps.find((ip) => remote !== null && isIpv6(ip) === isIpv6(remote.ip));
  const local = joinHostPort(localIp ?? '', 0);
  const { code, words } = describe(error);
  return { code, text: `dial tcp ${local}->${address}: connect: ${words}` };
}

/** Creates the error for a listening socket that could not be opened. */
export function createListenError(error: Error, ip: Ip | '', port: number): WeaveError {
  const { code, words } = describe(error);
  const hint = code === 'tcp-eaddrinuse' ? ' (is another Weave router running on this host?)' : '';
  return new WeaveError(code, `listen tcp ${joinHostPort(ip, port)}: bind: ${words}${hint}`, {
    cause: error,
  });
}

function describe(error: Error): { code: string; words: string } {
  const code = (error as NodeJS.ErrnoException).code;
  if (typeof code !== 'string') return { code: 'tcp-error', words: error.message };
  return {
    code: `tcp-${code.toLowerCase().replaceAll('_', '-')}`,
    words: TEXTS[code] ?? error.message,
  };
}
