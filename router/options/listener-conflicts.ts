/** Detects options that would make two of the router's listeners use the same port or socket. */
import { ConfigError } from '../../lib/core/errors.ts';
import type { ListenAddress } from '../../lib/core/listen-address.ts';
import type { OptionName, RouterOptionValues } from './option-table.ts';

const unix = (path: string): ListenAddress | null => (path === '' ? null : { kind: 'unix', path });

/**
 * Maps each option that opens a listening socket to the address that it would listen on. The
 * address is null if that listener is disabled.
 */
const listenersOf = (
  values: RouterOptionValues,
  host: string | null,
): { [name in OptionName]?: ListenAddress | null } => ({
  port: { kind: 'tcp', host, port: values.port },
  'dns-listen-address': values['no-dns'] ? null : { kind: 'tcp', ...values['dns-listen-address'] },
  'http-addr': values['http-addr'],
  'status-addr': values['status-addr'],
  'metrics-addr': values['metrics-addr'],
  'npc-metrics-addr': values['expect-npc'] ? values['npc-metrics-addr'] : null,
  socket: unix(values.socket),
  'plugin-mesh-socket': values.plugin ? unix(values['plugin-mesh-socket']) : null,
  'plugin-socket': values.plugin ? unix(values['plugin-socket']) : null,
});

/**
 * Checks whether two listen addresses conflict. Returns null if they don't. Otherwise returns the
 * port or socket path that both use, formatted for an error message.
 */
function findSharedAddress(a: ListenAddress | null, b: ListenAddress | null): string | null {
  if (a?.kind === 'unix' && b?.kind === 'unix') return a.path === b.path ? a.path : null;
  if (a?.kind !== 'tcp' || b?.kind !== 'tcp' || a.port !== b.port || a.port === 0) return null;
  const isEverywhere = [a, b].some(({ host }) => [null, '0.0.0.0', '::'].includes(host));
  return isEverywhere || a.host === b.host ? `port ${a.port}` : null;
}

export function findListenerConflicts(values: RouterOptionValues): ConfigError[] {
  const hosts = values.host.length > 0 ? values.host : [null];
  const byHost = hosts.map((host) => findConflicts(Object.entries(listenersOf(values, host))));
  return byHost.find((errors) => errors.length > 0) ?? [];
}

function findConflicts(all: readonly [string, ListenAddress | null][]): ConfigError[] {
  return all.flatMap(([option, address], index) =>
    all.slice(index + 1).flatMap(([other, otherAddress]) => {
      const what = findSharedAddress(address, otherAddress);
      const text = `${what} is also used by --${other}; change one of the two options`;
      return what === null ? [] : new ConfigError(`--${option}`, text);
    }),
  );
}
