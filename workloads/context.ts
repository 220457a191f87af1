/** The services that the workloads layer adds to the router's context. */
import type { MeshContext } from '../host/context.js';
import type { AddressService } from './addresses/address-service.js';
import type { ArpAddressProber } from './addresses/arp-address-prober.js';
import type { AttachService } from './attach-service.js';
import type { ContainerDirectory } from './containers/container-directory.js';
import type { LocalContainerTracker } from './containers/local-container-tracker.js';
import type { NameService } from './names/name-service.js';
import type { WorkloadRegistryRunner } from './registry/registry-runner.js';
import type { WorkloadConnector } from './registry/workload-connector.js';
import type { WorkloadInterfaceManager } from './registry/workload-interface-manager.js';
import type { WorkloadStore } from './registry/workload-store.js';
import type { VmService } from './vms/vm-service.js';

/** The complete context, which the features receive. */
export type FeatureContext<Config = unknown, State = unknown> = MeshContext<Config, State> &
  WorkloadParts;

/** The components that other features use. A disabled component is null. */
interface WorkloadParts {
  readonly workloads: WorkloadRegistryRunner;
  readonly workloadStore: WorkloadStore;
  readonly connector: WorkloadConnector;
  readonly interfaceManager: WorkloadInterfaceManager;
  readonly attachments: AttachService;
  readonly arpProber: ArpAddressProber;
  readonly ipam: AddressService | null;
  readonly vms: VmService | null;
  readonly names: NameService | null;
  readonly containers: ContainerDirectory;
  readonly localContainers: LocalContainerTracker;
}
