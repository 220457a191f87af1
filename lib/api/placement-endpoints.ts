/** The endpoint of `weave compose`, and the placements in the router's report. */
import { definePostEndpoint } from '../core/http/json-endpoint.ts';

/** One host of a placement, and the Compose services that run on it. */
export interface Place {
  readonly host: string;
  readonly services: readonly string[];
}

export interface PlacementReport {
  /** The project's name, as a DNS label. */
  readonly project: string;
  readonly places: readonly Place[];
  /** Whether an admin has signed it. Otherwise, only this host knows it. */
  readonly isSigned: boolean;
  /** The services that run on each other host that has reported on the project. */
  readonly running: readonly Place[];
}

/** The label with the checksum of a held network's settings. */
export const SETTINGS_LABEL = 'works.weave.settings';
/** That label's value on a stand-in for a network that only other hosts' services use. */
export const IDLE_SETTINGS = 'idle';

/** A Docker network that the router creates, in the terms of Docker's API. */
export interface HeldNetwork {
  readonly Name: string;
  readonly Internal: boolean;
  readonly EnableIPv6?: boolean | undefined;
  readonly Labels: Readonly<Record<string, string>>;
  readonly Options: Readonly<Record<string, string>>;
  readonly Subnets: readonly {
    readonly Subnet?: string | undefined;
    readonly IPRange?: string | undefined;
    readonly Gateway?: string | undefined;
    readonly AuxiliaryAddresses?: Readonly<Record<string, string>> | undefined;
  }[];
}

/** What a host's override file was written for. */
export interface AppliedPlacement {
  readonly places: readonly Place[];
  /** This host's services. They are not looked up in `places`, because a host can be renamed. */
  readonly services: readonly string[];
  readonly heldNetworks: readonly HeldNetwork[];
  /** The names of the networks that Compose may create itself. */
  readonly otherNetworks: readonly string[];
  /**
   * The absolute paths by which Compose may know the project's first file. They tell its containers
   * from those of another project with the same name. Earlier versions did not record them.
   */
  readonly paths?: readonly string[] | undefined;
}

export interface PlacementRequest {
  readonly project: string;
  /** The placement to sign for the network, which needs an admin. An empty one withdraws it. */
  readonly sign?: readonly Place[] | undefined;
  /** The placement that this host has applied, or null to forget it. */
  readonly apply?: AppliedPlacement | null | undefined;
}

export const PLACEMENT_ENDPOINT = definePostEndpoint<
  PlacementRequest,
  { readonly changed: boolean }
>('/placements');

/** Returns the arguments of `weave compose` for a placement. */
export const formatPlaces = (places: readonly Place[]): string[] =>
  places.map(({ host, services }) => `${host}=${services}`);
