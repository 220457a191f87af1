/**
 * Defines `POST /cni`, which the CNI plugin uses to call the router, and the CNI error codes. This
 * file avoids third-party imports because the runtime starts a new plugin process for every call.
 * Source: CNI specification 1.1.0.
 */
import { definePostEndpoint } from '../core/http/json-endpoint.ts';

export const CniEndpoints = {
  /** Runs a CNI command such as ADD or DEL. CNI errors are returned in the body of the reply. */
  run: definePostEndpoint<CniRequest, CniReply>('/cni'),
};

export const SUPPORTED_CNI_VERSIONS = [
  ...['0.1.0', '0.2.0', '0.3.0', '0.3.1', '0.4.0', '1.0.0', '1.1.0'],
] as const;
/** The CNI version assumed when a network configuration has no `cniVersion`. */
export const DEFAULT_CNI_VERSION = '0.1.0';

/**
 * CNI error codes. The specification defines 1 to 99; codes from 100 up are specific to Weave Net.
 */
export const CniErrorCode = {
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

/** A failed CNI call. The container runtime shows the message and details to the user. */
export class CniError extends Error {
  /** A `CniErrorCode`, or the error code returned by a delegated plugin. */
  readonly code: number;
  readonly details: string;

  constructor(code: number, message: string, details = '') {
    super(message);
    this.name = 'CniError';
    this.code = code;
    this.details = details;
  }
}

export type CniPluginName = 'weave-net' | 'weave-ipam';
export type CniCommand = 'ADD' | 'DEL' | 'CHECK' | 'STATUS' | 'GC';

/** Valid container IDs. The 128-character limit lets the ID fit in an interface alias. */
export const CNI_CONTAINER_ID_PATTERN = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/;
/** Valid interface names. The pattern excludes anything that could be interpreted as a path. */
export const CNI_INTERFACE_NAME_PATTERN = /^[A-Za-z_][A-Za-z0-9_.-]{0,14}$/;
export const MAX_NETNS_PATH_CHARS = 4096;

export interface CniRequest {
  readonly plugin: CniPluginName;
  readonly command: CniCommand;
  /**
   * The container ID, which must match `CNI_CONTAINER_ID_PATTERN`. It is empty for the STATUS and
   * GC commands.
   */
  readonly containerId: string;
  /** Path of the network namespace, or empty if the namespace no longer exists. */
  readonly netns: string;
  /**
   * The interface name, which must match `CNI_INTERFACE_NAME_PATTERN`. It is empty for the STATUS
   * and GC commands.
   */
  readonly ifName: string;
  /** The network configuration that the plugin read from stdin. */
  readonly config: Readonly<Record<string, unknown>>;
  /** The pod's ID (see `formatPodId`) or `NAMESPACE/NAME`. Absent outside Kubernetes. */
  readonly pod?: string | undefined;
  /** The IP and MAC addresses requested in `CNI_ARGS`, if any. */
  readonly arguments?:
    | { readonly ip?: string | undefined; readonly mac?: string | undefined }
    | undefined;
  /** The result of the third-party IPAM plugin, if the configuration names one. */
  readonly ipamResult?: unknown;
}

/**
 * A CNI result or error, always sent with HTTP 200. Any other status means that the HTTP request
 * itself was rejected.
 */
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

/** Returns the IP and MAC addresses requested in `CNI_ARGS`, or undefined if there are none. */
export function parseAddressesFromCniArgs(args: string): CniRequest['arguments'] {
  const values = parseArguments(args);
  const ip = values.get('IP');
  const mac = values.get('MAC');
  if (ip === undefined && mac === undefined) return undefined;
  return { ...(ip === undefined ? {} : { ip }), ...(mac === undefined ? {} : { mac }) };
}

/** Reports whether a UID is the hash that the kubelet computes for a static pod, and not a UUID. */
export const isStaticPodUid = (uid: string): boolean => /^[0-9a-f]{16,}$/.test(uid);

/**
 * Returns the ID under which a pod's interfaces are recorded, given the pod as the container
 * runtime knows it. This is normally the UID. A static pod's ID also contains its namespace and
 * name, because in the API server its UID is only an annotation, which any other pod can copy.
 */
export function formatPodId(pod: Readonly<Record<'uid' | 'namespace' | 'name', string>>): string {
  return isStaticPodUid(pod.uid) ? `${pod.uid}:${pod.namespace}/${pod.name}` : pod.uid;
}

/**
 * Returns the pod's ID from `CNI_ARGS`, or `NAMESPACE/NAME` if the runtime passes no UID. Returns
 * undefined outside Kubernetes.
 * @param args The value of `CNI_ARGS`, in the form `KEY=VALUE;KEY=VALUE`.
 */
export function parsePodIdFromCniArgs(args: string): string | undefined {
  const values = parseArguments(args);
  const uid = values.get('K8S_POD_UID');
  const namespace = values.get('K8S_POD_NAMESPACE') ?? '';
  const name = values.get('K8S_POD_NAME') ?? '';
  if (uid) return formatPodId({ uid, namespace, name });
  return name === '' ? undefined : `${namespace}/${name}`;
}

/**
 * Reports whether `CNI_ARGS` describes a Kubernetes pod. Podman also sets `K8S_POD_NAME`, but does
 * not set a UID.
 */
export const isKubernetesPod = (args: string): boolean =>
  Boolean(parseArguments(args).get('K8S_POD_UID'));

/** Reports whether `ipam.type` in a network configuration names a third-party IPAM plugin. */
export const isThirdPartyIpam = (type: unknown): type is string =>
  typeof type === 'string' && type !== '' && type !== 'weave-ipam';

/** Prefix of every CNI attachment ID. */
export const CNI_ATTACHMENT_ID_PREFIX = 'cni:';

/** Returns the prefix shared by all attachment IDs of a CNI network. */
export const cniNetworkIdPrefix = (network: string): string =>
  `${CNI_ATTACHMENT_ID_PREFIX}${network}:`;

/**
 * Builds the ID of one CNI attachment, in the form `cni:NETWORK:CONTAINER:INTERFACE`. The ID names
 * the owner of the addresses in IPAM. It is also used in the interface alias, and to identify
 * queued DEL requests.
 */
export const formatCniAttachmentId = (
  network: string,
  containerId: string,
  ifName: string,
): string => `${cniNetworkIdPrefix(network)}${containerId}:${ifName}`;

/** Splits a CNI attachment ID into its parts. Returns null for any other kind of ID. */
export function parseCniAttachmentId(
  attachmentId: string,
): { readonly network: string; readonly containerId: string; readonly ifName: string } | null {
  const [, network, containerId, ifName] = /^cni:([^:]+):([^:]+):([^:]+)$/.exec(attachmentId) ?? [];
  if (network === undefined || containerId === undefined || ifName === undefined) return null;
  return { network, containerId, ifName };
}
