/** The services that the workloads layer adds to the router's context. */
import type { MeshContext } from '../host/context.ts';
import type { AddressService } from './addresses/address-service.ts';
import type { ArpAddressProber } from './addresses/arp-address-prober.ts';
import type { AttachService } from './attach-service.ts';
import type { ContainerDirectory } from './containers/container-directory.ts';
import type { LocalContainerTracker } from './containers/local-container-tracker.ts';
import type { NameService } from './names/name-service.ts';
import type { WorkloadRegistryRunner } from './registry/registry-runner.ts';
import type { WorkloadConnector } from './registry/workload-connector.ts';
import type { WorkloadInterfaceManager } from './registry/workload-interface-manager.ts';
import type { WorkloadStore } from './registry/workload-store.ts';
import type { VmService } from './vms/vm-service.ts';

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
