/** No two options may name the same port or socket: the router would be in its own way. */
import { ConfigError } from '../../core/errors.js';
import { MAX_LANES } from '../../core/limits.js';
import type { ListenAddress } from '../../core/listen-address.js';
import { lanePort } from '../../core/ports.js';
import type { OptionName, OptionValues } from './option-table.js';

const unix = (path: string): ListenAddress | null => (path === '' ? null : { kind: 'unix', path });

/** null: it is off. */
const listenersOf = (values: OptionValues): { [name in OptionName]?: ListenAddress | null } => ({
  port: { kind: 'tcp', host: values.host[0] ?? null, port: values.port },
  'dns-listen-address': values['no-dns'] ? null : { kind: 'tcp', ...values['dns-listen-address'] },
  'http-addr': values['http-addr'],
  'status-addr': values['status-addr'],
  'metrics-addr': values['metrics-addr'],
  'npc-metrics-addr': values['expect-npc'] ? values['npc-metrics-addr'] : null,
  socket: unix(values.socket),
  'plugin-mesh-socket': values.plugin ? unix(values['plugin-mesh-socket']) : null,
  'plugin-socket': values.plugin ? unix(values['plugin-socket']) : null,
  proxy: values.proxy ? unix(values.H) : null,
});

/** @returns what both would use, for people; null: nothing. */
function shared(a: ListenAddress | null, b: ListenAddress | null): string | null {
  if (a?.kind === 'unix' && b?.kind === 'unix') return a.path === b.path ? a.path : null;
  if (a?.kind !== 'tcp' || b?.kind !== 'tcp' || a.port !== b.port || a.port === 0) return null;
  const isEverywhere = [a, b].some(({ host }) => [null, '0.0.0.0', '::'].includes(host));
  return isEverywhere || a.host === b.host ? `port ${a.port}` : null;
}

export function sharedListeners(values: OptionValues): ConfigError[] {
  const all = Object.entries(listenersOf(values));
  return all.flatMap(([option, address], index) =>
    all.slice(index + 1).flatMap(([other, its]) => {
      const what = shared(address, its);
      const text = `${what} is also that of --${other}; give one of them another`;
      return what === null ? [] : new ConfigError(`--${option}`, text);
    }),
  );
}

/** Lanes aren't essential, so they give way: to the name server, and at the end of all ports. */
export function lanesWithPorts(values: OptionValues): number {
  const taken = values['no-dns'] ? null : values['dns-listen-address'].port;
  const isFree = (port: number): boolean => port <= 65_535 && port !== taken;
  let count = 0;
  while (count < MAX_LANES && isFree(lanePort(values.port, count + 1))) count++;
  return count;
}
