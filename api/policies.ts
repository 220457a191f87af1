/** `GET /npc/explain`: its reply, and the port as people write it. */
import { RequestError } from '../core/errors.js';

/** Reply of `/npc/explain`. */
export interface ExplainReply {
  /** null: this host can't tell. */
  readonly allowed: boolean | null;
  /** The verdict and the policies that decide it. */
  readonly lines: readonly string[];
}

const PROTOCOLS = ['TCP', 'UDP', 'SCTP'] as const;

export interface PortText {
  /** null: `name` is that of a port of the destination. */
  readonly number: number | null;
  readonly name: string;
  readonly protocol: (typeof PROTOCOLS)[number];
}

export const invalidPort = (text: string): RequestError =>
  new RequestError(
    'port-invalid',
    'expected PORT[/tcp|udp|sctp] or the name of a port of the destination, got ' +
      `"${text.slice(0, 100)}"`,
  );

/** @param text `80`, `80/udp` or `http`. @throws {RequestError} `port-invalid` */
export function parsePort(text: string): PortText {
  const [name = '', protocolName = 'tcp', ...more] = text.split('/');
  const protocol = PROTOCOLS.find((one) => one === protocolName.toUpperCase());
  const number = /^\d+$/.test(name) ? Number(name) : null;
  const isPort = number === null ? /^[a-z0-9-]+$/i.test(name) : number > 0 && number < 65_536;
  if (protocol === undefined || more.length > 0 || !isPort) throw invalidPort(text);
  return { number, name, protocol };
}
