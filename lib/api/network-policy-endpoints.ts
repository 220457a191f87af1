/**
 * Defines the API endpoints for Kubernetes network policies, and parses the port argument of their
 * requests.
 */
import { RequestError } from '../core/errors.ts';
import { defineGetEndpoint } from '../core/http/json-endpoint.ts';

export const POLICIES_DISABLED_MESSAGE =
  'Kubernetes network policies are not enabled on this router (see --expect-npc)';

export const PolicyEndpoints = {
  /**
   * Returns the network policy status as JSON, for `weave status npc`. Clients print it unchanged.
   */
  report: defineGetEndpoint<unknown>('/npc/report', { disabledMessage: POLICIES_DISABLED_MESSAGE }),
  /**
   * Explains whether the policies allow a connection. `from` and `to` are pods (`namespace/name`),
   * nodes, other workloads or addresses. `port` has the form `80/tcp`, and may be empty.
   */
  explain: defineGetEndpoint<PolicyExplanationReply, 'from' | 'to' | 'port'>('/npc/explain', {
    query: ['from', 'to', 'port'],
    disabledMessage: POLICIES_DISABLED_MESSAGE,
  }),
};

/** Reply of `/npc/explain`. */
export interface PolicyExplanationReply {
  /** Whether the connection is allowed, or null if this host cannot determine that. */
  readonly allowed: boolean | null;
  /** Output lines that state the verdict and the policies that led to it. */
  readonly lines: readonly string[];
  /** Present if the connection is refused only because an admin is closed to workers. */
  readonly isClosedAdmin?: true;
  /** The node's name, if the source is a node or a host-network pod. */
  readonly sourceNode?: string;
  /** Present if the destination is a Service's address, a host port or a node's own address. */
  readonly delivery?: Delivery;
}

/** How a connection travels if its destination is not an overlay address. */
export interface Delivery {
  /** The node that the source reaches at its own address, or null if there is no such step. */
  readonly viaNode: string | null;
  readonly backends: readonly {
    /** The backend's `namespace/name`, or null if it is not on the pod network. */
    readonly pod: string | null;
    readonly allowed: boolean | null;
  }[];
}

const PROTOCOLS = ['TCP', 'UDP', 'SCTP'] as const;

export interface PortSpec {
  /** The port number, or null if `name` refers to a named port of the destination. */
  readonly number: number | null;
  readonly name: string;
  readonly protocol: (typeof PROTOCOLS)[number];
}

export const invalidPortError = (text: string): RequestError =>
  new RequestError(
    'port-invalid',
    `invalid port "${text.slice(0, 100)}": expected PORT[/tcp|udp|sctp] or a named port of the destination`,
  );

/**
 * Parses a port such as `80`, `80/udp` or `http`.
 * @throws {RequestError} `port-invalid` if it is malformed.
 */
export function parsePort(text: string): PortSpec {
  const [name = '', protocolName = 'tcp', ...more] = text.split('/');
  const protocol = PROTOCOLS.find((known) => known === protocolName.toUpperCase());
  const number = /^\d+$/.test(name) ? Number(name) : null;
  const isPort = number === null ? /^[a-z0-9-]+$/i.test(name) : number > 0 && number < 65_536;
  if (protocol === undefined || more.length > 0 || !isPort) throw invalidPortError(text);
  return { number, name, protocol };
}
