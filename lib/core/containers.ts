/** Describes containers and container engines, their Compose labels and their bridges. */
import { MAX_LABEL_CHARS } from './domain-name.js';

/**
 * Returns whether a string is a full container ID in the format used by Docker, Podman and
 * containerd.
 */
export const isContainerId = (text: string): boolean => /^[0-9a-f]{64}$/.test(text);

export const SHORT_CONTAINER_ID_LENGTH = 12;

/** The placeholder container ID of DNS records that the user added without naming a container. */
export const EXTERNAL_ADDRESS_ID = 'weave:extern';

/** The placeholder container ID under which the DNS names of hosts are registered. */
export const HOST_DNS_PSEUDO_CONTAINER_ID = 'weave:host';

/** Default paths of Unix sockets that serve the Docker API. */
export const DEFAULT_CONTAINER_ENGINE_SOCKETS = ['/var/run/docker.sock', '/run/podman/podman.sock'];

/**
 * The life-cycle state of a container. A `stopped` container still exists and can be started, even
 * if it has never run. A `gone` container has been removed.
 */
export type ContainerState = 'running' | 'stopped' | 'gone';

/**
 * The states of a container, in the order of their codes on the wire. `none` means that it
 * has no health check, and `stopping` that it has been sent its stop signal.
 */
export const CONTAINER_HEALTH_STATES = [
  'none',
  'starting',
  'healthy',
  'unhealthy',
  'paused',
  'stopping',
  'stopped',
] as const;
export type ContainerHealth = (typeof CONTAINER_HEALTH_STATES)[number];

export interface RunningContainer {
  /** The full container ID. */
  readonly id: string;
  /** PID of the container's main process. */
  readonly pid: number;
}

/** A container that shares another container's network namespace (`--net=container:OWNER`). */
export interface SidecarContainer {
  readonly id: string;
  readonly name: string;
  /** The full ID of the container that owns the network namespace. */
  readonly ownerId: string;
}

export interface ContainerEngines {
  /**
   * Looks up a running container by name, ID or ID prefix. Returns null if no engine has the
   * container.
   * @throws {WeaveError} `container-not-running` or `container-engine-failed`.
   */
  findRunning(id: string): Promise<RunningContainer | null>;
  /**
   * Returns the names of running containers, keyed by full ID. Engines that fail to respond are
   * skipped.
   */
  listNames(): Promise<ReadonlyMap<string, string>>;
  /** Returns the running sidecar containers. Engines that fail to respond are skipped. */
  listSidecars(): Promise<readonly SidecarContainer[]>;
  /**
   * A human-readable description of the container engines that are queried. It is included in
   * "container not found" errors.
   */
  readonly description: string;
}

/** The container properties from which DNS names are derived. */
export interface ContainerInfo {
  readonly id: string;
  readonly isRunning: boolean;
  /** The container name, without the leading slash. */
  readonly name: string;
  readonly hostname: string;
  readonly domainname: string;
  /** The labels that the container was started with, without those of its image. */
  readonly labels: Readonly<Record<string, string>>;
}

// Reads the labels that Docker Compose and podman-compose put on containers.
// Source: Compose Specification, "labels".

type Labels = Readonly<Record<string, string>>;

/** A container's place in its Compose project. */
export interface ComposeReplica {
  /** The project's name, as a DNS label. */
  readonly project: string;
  readonly service: string;
  /** The replica's number within its service, or null for a container of `docker compose run`. */
  readonly number: number | null;
}

/** Returns the project of a container as a DNS label, or null if it has none. */
export function parseComposeProject(labels: Labels): string | null {
  const name = labels['com.docker.compose.project'] ?? '';
  if (name === '') return null;
  if (name.length <= MAX_LABEL_CHARS && /^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?$/.test(name))
    return name;
  // Compose accepts names that DNS does not, such as `shop-`. The checksum keeps them distinct.
  const readable = name.toLowerCase().replace(/[^a-z0-9_]/g, '');
  return `${readable.slice(0, 48) || 'project'}-${checksum(name)}`;
}

/**
 * Returns null if Compose did not create the container. To decide a container's identity, pass only
 * labels that did not come from its image (workloads/registry/container-inspector.ts).
 */
export function parseComposeReplica(labels: Labels): ComposeReplica | null {
  const project = parseComposeProject(labels);
  const service = labels['com.docker.compose.service'];
  const oneOff = labels['com.docker.compose.oneoff'];
  const number = labels['com.docker.compose.container-number'];
  // Compose also labels the images that it builds, and `docker run` copies an image's labels to the
  // container. Images have only the project and the service.
  if (project === null || service === undefined || (oneOff ?? number) === undefined) return null;
  const isOneOff = oneOff?.toLowerCase() === 'true';
  return { project, service, number: isOneOff ? null : Number.parseInt(number ?? '', 10) || 1 };
}

/** Returns the 32-bit FNV-1a hash of a string, in hexadecimal. */
function checksum(text: string): string {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return (hash >>> 0).toString(16);
}

/**
 * Recognises Docker's bridges. The default names are `docker0`, `docker_gwbridge`, and `br-ID` for
 * each user-defined network. Users can choose other names with Docker's `--bridge` option or
 * `com.docker.network.bridge.name`.
 */
const DOCKER_BRIDGE_NAMES = /^(docker0|docker_gwbridge|br-[0-9a-f]{12})$/;

/**
 * Returns whether an interface is a Docker bridge.
 * @param extraNames Additional bridge names from `--docker-bridge`.
 */
export const isDockerBridge = (name: string, extraNames: readonly string[]): boolean =>
  DOCKER_BRIDGE_NAMES.test(name) || extraNames.includes(name);

/** Returns whether an interface has one of the names that Podman gives its bridges by default. */
export const isPodmanBridge = (name: string): boolean => /^(cni-)?podman\d+$/.test(name);
