/**
 * Defines the side effects that commands have on the local host, such as starting the router and
 * cleaning up after it. Tests substitute a fake implementation.
 */

import type {
  JoinPath,
  JoinTokenReply,
  NetworkWideOptions,
} from '../lib/api/join/join-endpoints.ts';
import type { LaunchPlan, RequestedSettings } from '../lib/api/settings-endpoint.ts';
import type { ContainerHostsFile } from '../lib/core/etc-hosts/container-entries.ts';
import type { Family } from '../lib/core/ip.ts';
import type { ConnectionError } from '../lib/health/connection-problems.ts';

export interface LaunchRequest {
  /** Command-line options for `weaver`, the router executable. They never contain secrets. */
  readonly options: readonly string[];
  readonly password: string | null;
  readonly logFile: string;
  /** Whether to enable the systemd service at boot. */
  readonly startsAtBoot: boolean;
}

export interface LaunchedRouter {
  /** The router's PID, or null if systemd manages it. */
  readonly pid: number | null;
  /** Warnings and notices to show to the user. */
  readonly notes?: readonly string[];
  /** Returns the last lines of the log if the router has exited, or null while it is running. */
  logTailIfExited(): { readonly log: string } | null;
  /** Restores the saved settings after the systemd service has failed to apply the new ones. */
  readonly restoreSettings?: () => void;
}

/** The result of a join that the issuer of the token has accepted. */
export interface AcceptedJoin {
  /** The address at which the issuer answered, or null if this host was dialled. */
  readonly peer: string | null;
  readonly role: JoinTokenReply['role'];
  /** The peer name that this host takes because its own is in use, or null if it keeps its name. */
  readonly newName: string | null;
  /** The router options that the issuer sent. Their names have not been checked. */
  readonly options: NetworkWideOptions;
  /**
   * Saves the result for the router's next start. In an encrypted network, this also replaces the
   * password file: an admin stores the password in it, and a worker leaves it empty.
   * @throws {CliCommandError} If that fails, in which case nothing has changed.
   */
  save(passwordFile: string): void;
}

export interface RetiredPasswordFile {
  readonly path: string;
  /** The file that now has the password, or null if the password is still in `path`. */
  readonly movedTo: string | null;
}

export interface HostActions {
  readonly isRoot: boolean;
  /** Whether stderr is a terminal. */
  readonly isTerminal: boolean;
  /**
   * Whether a package or an image has put `weave` on the PATH. Otherwise this host was set up from a
   * clone, and a new host will not have the command before its first `npm start`.
   */
  readonly isPackaged: boolean;
  /** The version of the CLI. */
  readonly version: string;
  /**
   * Installs the CNI plugin and returns messages for the user.
   * @param pluginDir The CNI plugin directory, or null for the default.
   */
  installCniPlugin(
    pluginDir: string | null,
    options: { readonly hairpin: boolean },
  ): Promise<CniInstallResult>;
  /**
   * Lists the resources, such as interfaces, that a stopped router left on this host. Each entry
   * has the form `KIND: NAME`.
   */
  findLeftovers(): readonly string[];
  /** Reports whether the stopped router is the only admin of a network that has other members. */
  hasStateOfOnlyAdmin(): boolean;
  /**
   * Checks whether this host can run a router. Returns null if it can. Otherwise returns a message
   * that says what is missing and how to fix it.
   */
  unmetRequirement(): string | null;
  /** Returns the output of `weaver --help`. */
  readRouterHelp(): string;
  /**
   * Validates the options, and describes the router that a launch would start. This host is not
   * changed.
   * @throws {CliCommandError} If an option is invalid.
   */
  describeLaunch(request: LaunchRequest): RequestedSettings;
  /**
   * Makes the settings of a router that keeps running apply at its next start too, and enables or
   * disables the start at boot. The notes say what could not be saved.
   */
  saveLaunchSettings(
    request: LaunchRequest,
    plan: LaunchPlan,
  ): {
    readonly changed: boolean;
    readonly notes: readonly string[];
  };
  /** Reports whether a process writes its standard error to this file. */
  isLoggingTo(pid: number, file: string): boolean;
  /**
   * Runs `work` while no other `weave launch` or `weave join` is changing this host, and once the
   * systemd service is no longer starting.
   * @throws {CliCommandError} If another such command does not finish in time.
   */
  withLaunchLock<T>(work: () => Promise<T>): Promise<T>;
  /**
   * Starts the router in the background.
   * @throws {CliCommandError} If it could not be started.
   */
  launch(request: LaunchRequest, plan: LaunchPlan): LaunchedRouter;
  /** Removes the settings that `weave launch` saved in the config file. Returns false if none. */
  removeLaunchSettings(): boolean;
  /**
   * Sets aside a generated password in the default password file, so that a new network cannot
   * inherit it. Returns that file and the configured one, if they had a password.
   */
  retirePasswordFiles(): readonly RetiredPasswordFile[];
  isProcessAlive(pid: number): boolean;
  /** Reports whether the process is a router that belongs to the current user. */
  isRouterProcess(pid: number): boolean;
  /** Sends SIGKILL to the process. */
  killProcess(pid: number): void;
  /** Removes everything that a router left on this host. Returns a message for each failure. */
  removeLeftovers(): readonly string[];
  /** Deletes the state files with this path prefix. Returns a message for each failure. */
  removeStateFiles(dbPrefix: string): readonly string[];
  /**
   * Queries a DNS server and returns the name's addresses, or an empty list if the name is unknown.
   * @param server The DNS server, as `ADDRESS:PORT`.
   * @throws {CliCommandError} If the server does not respond.
   */
  queryDnsServer(name: string, server: string): Promise<readonly string[]>;
  /** Resolves a name to an IPv4 address with the system resolver. Returns null on failure. */
  resolveIpv4(name: string): Promise<string | null>;
  /** Resolves a name to addresses of both families, IPv4 first. Returns none on failure. */
  resolveAllAddresses(name: string): Promise<readonly string[]>;
  /** Returns the IPv4 address of a local interface, or null if it has none. */
  interfaceAddress(interfaceName: string): string | null;
  /** Returns the addresses at which other hosts may reach this host, the most likely first. */
  underlayAddresses(): readonly string[];
  /**
   * Reads a join token from a file, or from stdin if `file` is null.
   * @throws {CliCommandError} If the file cannot be read.
   */
  readJoinToken(file: string | null): Promise<string>;
  /** Reads a text file, or all of stdin if `file` is null. */
  readText(file: string | null): Promise<string>;
  /**
   * Presents a join token to its issuer, and returns the reply. This host does not join yet.
   * @param local The result of `describeLaunch`.
   * @throws {CliCommandError} If the join fails. It is an `IssuerUnreachableError` if a later
   *   attempt may succeed.
   */
  askToJoin(path: JoinPath, token: string, local: RequestedSettings): Promise<AcceptedJoin>;
  /** Asks a yes/no question. Returns null if stdin is not a terminal. */
  confirm(question: string): Promise<boolean | null>;
  /** Read-only access to the host's state, for `weave doctor`. */
  readonly inspector: HostInspector;
  /**
   * Tests whether a router is listening at `HOST[:PORT]`. Returns null if a router responds.
   * Otherwise returns a code that identifies the failure.
   */
  probePeer(peer: string): Promise<ConnectionError | null>;
  /**
   * Finds a container's /etc/hosts file. Returns null if the container is not found in any
   * container engine on this host.
   * @param dockerHost The value of DOCKER_HOST.
   */
  findContainerHostsFile(
    container: string,
    dockerHost: string | undefined,
  ): Promise<ContainerHostsFile | null>;
  /**
   * Collects redacted diagnostic information for `weave bugreport`, as a list of report sections.
   */
  collectDiagnostics(): readonly (readonly [title: string, content: string])[];
  /**
   * Writes a bug report and returns its path. If `file` is null, a name is generated.
   * @throws {CliCommandError} If the file exists or cannot be written.
   */
  saveBugReport(text: string, file: string | null): string;
  /** Returns the terminal's height in rows, or null if stdout is not a terminal. */
  terminalRows(): number | null;
  sleep(ms: number): Promise<void>;
  /** Schedules `work` to run after a delay, and returns a function that cancels it. */
  runAfter(ms: number, work: () => void): () => void;
  nowMs(): number;
}

/** The host state that `weave doctor` inspects. Each method throws if the state cannot be read. */
export interface HostInspector {
  /** Reports whether `/dev/net/tun` exists. */
  hasTun(): boolean;
  /**
   * Returns the reason why the previous router process exited, or null if it stopped cleanly or no
   * router has run yet.
   */
  lastExitReason(): string | null;
  /**
   * Returns the errors with which a router would refuse the host's configuration file at boot, or
   * null if the file is valid or does not exist.
   */
  configErrors(): Promise<string | null>;
  /** Returns the state of the bridge. `mtu` is 0 if the bridge does not exist. */
  bridge(): { readonly exists: boolean; readonly isUp: boolean; readonly mtu: number };
  /** Returns the port for peer connections from the host's configuration file, or the default. */
  configuredPort(): number;
  /** Reports whether any process is listening on a port, with TCP or UDP. */
  isPortInUse(port: number): boolean;
  /**
   * Checks whether IPv4 forwarding is enabled for workloads. Returns null if it is enabled.
   * Otherwise returns the name of the sysctl that is set to 0.
   */
  disabledForwardingSysctl(uplink?: string): string | null;
  hasDefaultRoute(): boolean;
  /** Reports whether /etc/resolv.conf sends this host's DNS queries to systemd-resolved. */
  usesSystemdResolved(): boolean;
  /** Returns the first address that `weave join-token` prints, in CIDR notation, or null. */
  underlayCidr(): string | null;
  /**
   * Reports whether strict reverse-path filtering (`rp_filter`) is enabled on the Weave bridge or
   * on the interface of the default route.
   */
  hasStrictRpFilter(): boolean;
  /** Returns the TCP ports on which local services listen on the wildcard address. */
  listeningPorts(family: Family): readonly number[];
  /** Reports whether ufw is enabled for this address family. */
  hasUfw(family: Family): boolean;
}

export interface CniInstallResult {
  /** False if all files were already up to date. */
  readonly changed: boolean;
  /** The messages for the user. */
  readonly notes: readonly string[];
}
