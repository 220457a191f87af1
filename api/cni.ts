/**
 * `POST /cni`: what the CNI plugin asks of the router, and the errors that container runtimes read.
 * Free of libraries, since the runtime starts the plugin for every call.
 * Source: CNI specification 1.1.0.
 */
import { postEndpoint } from '../core/json-endpoint.js';

export const CniEndpoints = {
  /** Runs any CNI verb. The verb is in the request, and a CNI error is in the reply. */
  run: postEndpoint<CniRequest, CniReply>('/cni'),
};

export const SUPPORTED_VERSIONS = [
  ...['0.1.0', '0.2.0', '0.3.0', '0.3.1', '0.4.0', '1.0.0', '1.1.0'],
] as const;
/** Assumed for a network configuration without `cniVersion`. */
export const DEFAULT_VERSION = '0.1.0';

/** Codes 1 to 99 are defined by the specification, those from 100 on by this plugin. */
export const CniCode = {
  incompatibleVersion: 1,
  unsupportedField: 2,
  invalidEnvironment: 4,
  io: 5,
  decode: 6,
  invalidConfig: 7,
  tryAgainLater: 11,
  notAvailable: 50,
  failed: 100,
  checkFailed: 101,
} as const;

/** Ends a call. The runtime shows message and details to its user. */
export class CniError extends Error {
  /** One of `CniCode`, or the code of another plugin. */
  readonly code: number;
  readonly details: string;

  constructor(code: number, message: string, details = '') {
    super(message);
    this.name = 'CniError';
    this.code = code;
    this.details = details;
  }
}

export type CniPlugin = 'weave-net' | 'weave-ipam';
export type CniCommand = 'ADD' | 'DEL' | 'CHECK' | 'STATUS' | 'GC';

/** At most 128 characters: it must fit into an interface's alias together with other names. */
export const CONTAINER_ID = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/;
/** What the kernel accepts, without anything that could be a path. */
export const INTERFACE_NAME = /^[A-Za-z_][A-Za-z0-9_.-]{0,14}$/;
export const MAX_NETNS_PATH_CHARS = 4096;

export interface CniRequest {
  readonly plugin: CniPlugin;
  readonly command: CniCommand;
  /** Matches `CONTAINER_ID`; empty for STATUS and GC. */
  readonly containerId: string;
  /** Path of the network namespace; empty if there is none any more. */
  readonly netns: string;
  /** Matches `INTERFACE_NAME`; empty for STATUS and GC. */
  readonly ifName: string;
  /** The network configuration, as the plugin read it from its standard input. */
  readonly config: Readonly<Record<string, unknown>>;
  /** The pod's UID, or `NAMESPACE/NAME`; absent outside Kubernetes. */
  readonly pod?: string | undefined;
  /** Wishes in `CNI_ARGS`; absent if there are none. */
  readonly arguments?:
    | { readonly ip?: string | undefined; readonly mac?: string | undefined }
    | undefined;
  /** Result of the IPAM plugin that the configuration names, if that is not ours. */
  readonly ipamResult?: unknown;
}

/** Always comes with status 200; other statuses mean that the request itself was refused. */
export type CniReply =
  | { readonly result: Readonly<Record<string, unknown>> | null }
  | { readonly error: { readonly code: number; readonly msg: string; readonly details: string } };

function parseArguments(args: string): ReadonlyMap<string, string> {
  const values = new Map<string, string>();
  for (const part of args.split(';')) {
    const at = part.indexOf('=');
    if (at > 0) values.set(part.slice(0, at), part.slice(at + 1));
  }
  return values;
}

/** @returns the address and the MAC that `CNI_ARGS` asks for; undefined if it asks for neither. */
export function wishesInArguments(args: string): CniRequest['arguments'] {
  const values = parseArguments(args);
  const [ip, mac] = [values.get('IP'), values.get('MAC')];
  if (ip === undefined && mac === undefined) return undefined;
  return { ...(ip === undefined ? {} : { ip }), ...(mac === undefined ? {} : { mac }) };
}

/**
 * Which pod of Kubernetes an attachment is for, by what the kubelet tells the runtime.
 * @param args `CNI_ARGS`: `KEY=VALUE;KEY=VALUE`.
 * @returns undefined outside Kubernetes.
 */
export function podOfArguments(args: string): string | undefined {
  const values = parseArguments(args);
  const uid = values.get('K8S_POD_UID');
  const name = values.get('K8S_POD_NAME');
  return uid || (name ? `${values.get('K8S_POD_NAMESPACE') ?? ''}/${name}` : undefined);
}

/**
 * @param type `ipam.type` of the network configuration.
 * @returns whether it names another plugin.
 */
export const isForeignIpam = (type: unknown): type is string =>
  typeof type === 'string' && type !== '' && type !== 'weave-ipam';

/** Start of the identifiers of all attachments. */
export const ATTACHMENT_PREFIX = 'cni:';

/** Start of all identifiers that belong to a network. */
export const networkPrefix = (network: string): string => `${ATTACHMENT_PREFIX}${network}:`;

/** Identifies an attachment in the allocator, in the interface's alias and in the spool folder. */
export const attachmentIdent = (network: string, containerId: string, ifName: string): string =>
  `${networkPrefix(network)}${containerId}:${ifName}`;

/** @returns what an identifier was made of; null: it is that of something else. */
export function attachmentOf(
  ident: string,
): { readonly network: string; readonly containerId: string; readonly ifName: string } | null {
  const [, network, containerId, ifName] = /^cni:([^:]+):([^:]+):([^:]+)$/.exec(ident) ?? [];
  if (network === undefined || containerId === undefined || ifName === undefined) return null;
  return { network, containerId, ifName };
}
