/**
 * `POST /settings` describes the settings and the membership of the running router, so that `weave
 * launch` and `weave join` can tell whether they have anything to change. It changes nothing, and
 * is a POST only so that it is restricted to root. Weave Net 2 has no such route.
 */
import { definePostEndpoint } from '../core/http/json-endpoint.ts';
import type { JoinStanding } from './join/join-endpoints.ts';

export const SETTINGS_ENDPOINT = definePostEndpoint<Record<string, never>, RunningSettings>(
  '/settings',
);

/** Describes a running router, or the router that a command line would start. */
export interface RouterSettings {
  /** The value of every lasting option, in a form that is only good for comparing. */
  readonly options: Readonly<Record<string, string>>;
  /** The public CA key that the configured password yields, or null if there is no password. */
  readonly passwordCaKey: string | null;
  /** The configured password file, or null if there is none. */
  readonly passwordFile: string | null;
  readonly standing: JoinStanding;
}

export interface RunningSettings extends RouterSettings {
  /** Whether the router has started a new process that is to take over with new settings. */
  readonly hasSuccessor: boolean;
}

/** What `weave launch` has to print, dial and save for a command line. */
export interface LaunchPlan {
  readonly warnings: readonly string[];
  /** The warnings about overridden settings, which only apply if `configFile` is not saved. */
  readonly overrideWarnings: readonly string[];
  /** The peers from the arguments. The CLI cannot distinguish a peer from an option's value. */
  readonly givenPeers: readonly string[];
  /** Describes the settings that apply although only the configuration file has them. */
  readonly inheritedSettings: readonly string[];
  /** The configuration file with the arguments and variables merged in. */
  readonly configFile: { readonly path: string; readonly text: string };
}

/** The output of `weaver --print-identity`. */
export interface RequestedSettings extends RouterSettings, LaunchPlan {
  /** The options that are set by an argument, a variable or the configuration file. */
  readonly givenOptions: readonly string[];
  /** The peers from the arguments or the configuration file. */
  readonly peers: readonly string[];
  /** The peer name that the router would use, in MAC address format. */
  readonly name: string;
  /** Whether the peer name is set by the `name` option. */
  readonly isNameConfigured: boolean;
  /** The name that this host asks to have in its certificate. */
  readonly nickname: string;
  /** Whether the stored state shows that this host is in a network, even one of Weave Net 2. */
  readonly hasRunBefore: boolean;
  /** Whether the stored state is that of the only admin of a network that has other members. */
  readonly isOnlyAdmin: boolean;
  /** The path prefix of the state files. */
  readonly dbPrefix: string;
}
