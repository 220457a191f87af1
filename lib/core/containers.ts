/** Describes containers, container engines and their bridges. */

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
