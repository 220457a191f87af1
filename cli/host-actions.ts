/** What commands do on this host themselves: start the router, watch it, clean up after it. */
import type { FaultCode } from '../api/faults.js';
import type { NetworkSecrets } from '../api/join-exchange.js';
import type { ContainerHosts } from '../core/etc-hosts-of-container.js';
import type { Family } from '../core/ip.js';

export interface LaunchRequest {
  /** For `weaver`, without secrets. */
  readonly options: readonly string[];
  readonly password: string | null;
  readonly logFile: string;
  /** A service also starts when the host boots. */
  readonly isPermanent: boolean;
}

export interface Launched {
  /** null if the service manager runs it. */
  readonly pid: number | null;
  /** What the user would not expect. */
  readonly notes?: readonly string[];
  /** @returns null while it runs, else the last lines of its log. */
  exited(): { readonly log: string } | null;
}

export interface HostActions {
  readonly isRoot: boolean;
  /** Somebody reads the messages. */
  readonly isTerminal: boolean;
  /** The shell finds the command `weave`; else it runs from its source folder, as by npx. */
  readonly isInstalled: boolean;
  /** Version of this program. */
  readonly version: string;
  /**
   * @param folder where container runtimes look for plugins; null: the usual one.
   * @returns what the user should know.
   */
  installCniPlugin(
    folder: string | null,
    options: { readonly hairpin: boolean },
  ): readonly string[];
  /** What routers have left on this host, `KIND: NAME` each. */
  findLeftovers(): readonly string[];
  /** Returns why a router cannot run here and how to fix that, or null if it can. */
  unmetRequirement(): string | null;
  /** Runs `weaver --check-config`. */
  checkOptions(request: LaunchRequest): {
    readonly exitCode: number;
    readonly stdout: string;
    readonly stderr: string;
  };
  /** @throws {CommandFailure} if nothing could be started. */
  launch(request: LaunchRequest): Launched;
  /**
   * For the service manager, this host has no router any more, also after a reboot.
   * @returns the path of the network password, which stays for the next one; null: there is none.
   */
  forgetLaunch(): string | null;
  isAlive(pid: number): boolean;
  /** @returns whether this process is a router that runs as the same user. */
  isRouter(pid: number): boolean;
  /** Sends SIGKILL. */
  kill(pid: number): void;
  /** Removes what a router has left on this host. @returns a message for each failure. */
  cleanUp(): readonly string[];
  /** The same for its files alone. @param dbPrefix how their paths begin */
  removeFiles(dbPrefix: string): readonly string[];
  /**
   * @param server of DNS, `ADDRESS:PORT`.
   * @returns addresses; none for an unknown name.
   * @throws {CommandFailure} if the server does not answer.
   */
  lookUp(name: string, server: string): Promise<readonly string[]>;
  /** @returns the IPv4 address that programs of this host find for the name, or null. */
  resolve(name: string): Promise<string | null>;
  /** @returns the IPv4 address of an interface of this host, or null. */
  addressOn(interfaceName: string): string | null;
  /** @returns the address at which other hosts most likely reach this one; null: unknown. */
  ownAddress(): string | null;
  /**
   * @param file null: from the terminal, or else a line of standard input.
   * @throws {CommandFailure} if the file cannot be read.
   */
  readToken(file: string | null): Promise<string>;
  /**
   * Has a router let this host into its network, and learns what a new host must know.
   * @param peer `HOST[:PORT]` @param request what is going to be launched
   * @throws {CommandFailure} with the reason; the options may be wrong, too.
   */
  askToJoin(peer: string, token: string, request: LaunchRequest): Promise<NetworkSecrets>;
  /** Only root can read the file. @throws {CommandFailure} */
  savePassword(password: string, path: string): void;
  /** @returns null if nobody is there to answer. */
  confirm(question: string): Promise<boolean | null>;
  /** What can be wrong with the host itself, for `weave doctor`. */
  readonly examine: HostSources;
  /** @param peer `HOST[:PORT]` @returns why no router answers there; null: one does. */
  callPeer(peer: string): Promise<FaultCode | null>;
  /**
   * @param dockerHost the variable DOCKER_HOST.
   * @returns null if no engine of this host has the container.
   */
  containerHosts(container: string, dockerHost: string | undefined): Promise<ContainerHosts | null>;
  /** What helps to find a fault of this host, without secrets. */
  collect(): readonly (readonly [title: string, content: string])[];
  /** @param file null: a new one here. @returns its path. @throws {CommandFailure} */
  saveReport(text: string, file: string | null): string;
  /** Lines of the terminal that results are printed to; null: it is none. */
  terminalRows(): number | null;
  sleep(ms: number): Promise<void>;
  /** @returns a function that cancels the work. */
  after(ms: number, work: () => void): () => void;
  nowMs(): number;
}

/** What `weave doctor` can see on the host itself. Each throws if it can't look. */
export interface HostSources {
  /** `/dev/net/tun` exists. */
  hasTun(): boolean;
  /** Why the last router ended; null: it was told to, or none has run. */
  lastFault(): string | null;
  /** `mtu` is 0 without a bridge. */
  bridge(): { readonly exists: boolean; readonly isUp: boolean; readonly mtu: number };
  /** A program listens on the port of the mesh, over TCP or UDP. */
  isMeshPortInUse(): boolean;
  /** The sysctl that keeps this host from forwarding packets of workloads; null: none does. */
  forwardingSwitch(): string | null;
  hasDefaultRoute(): boolean;
  /** Interfaces that refuse packets whose answer would leave by another one (`rp_filter`). */
  hasStrictRoutes(): boolean;
  /** TCP ports on which programs serve other hosts. */
  servedPorts(family: Family): readonly number[];
  /** The firewall program is switched on, and writes the rules of this family. */
  hasUfw(family: Family): boolean;
}
