// The globals of assets/vendor, and the fields of src/api/types that the console reads.

declare const dagre: typeof import("@dagrejs/dagre");
declare const Diff: typeof import("diff");

declare namespace Api {
    interface Coverage {
        partial: boolean;
        unreachable: string[];
    }

    interface Caller {
        name: string;
        role: string;
    }

    interface Status {
        node: { name: string };
        cluster: { name: string };
        domains: { endpoints: number; attached: number }[];
        alarms: { name: string; message: string }[];
        encryption?: object;
    }

    interface NodeSummary {
        name: string;
        state: string;
        anchor: boolean;
        version: string;
        addresses: string[];
        last_contact_s: number | null;
        certificate_left_s: number | null;
        endpoints: number | null;
        alarms: Status["alarms"] | null;
    }

    interface Peer {
        name: string;
        state: string;
        path: "up" | "down" | "unknown";
        rtt_us: number | null;
        loss_percent: number | null;
        path_mtu: number | null;
        encryption: "encrypted" | "down" | "no-key" | null;
    }

    interface PathMatrix extends Coverage {
        nodes: { name: string; peers: Peer[] }[];
    }

    interface Resource {
        kind: string;
        domain: string;
        name: string;
        spec: Record<string, any>;
        status: {
            stamp: string;
            author: string;
            conditions: { reason: string; message: string }[];
            addresses?: string[];
            attachment?: { name: string; state: string };
            /** Node names, separated by commas. */
            active?: string;
            bgp?: BgpNode[];
            evpn?: Evpn;
            backends?: { endpoint: string; state: string }[];
            quota?: QuotaUse[];
        };
    }

    interface BgpNode {
        name: string;
        announced: string[];
        standby: string[];
        learned_routes: { prefix: string; next_hops: string[] }[];
        learned_count: number;
    }

    interface Evpn {
        hosts: { name: string; announced: number; learned: number; vteps: string[] }[];
        machines: { mac: string; vtep: string; addresses: string[] }[];
    }

    interface QuotaUse {
        resource: string;
        used: number;
        limit: number;
    }

    interface Selector {
        matchLabels?: Record<string, string>;
        matchExpressions?: { key: string; operator: "In" | "NotIn" | "Exists" | "DoesNotExist"; values?: string[] }[];
    }

    interface Change {
        kind: string;
        name: string;
        action: "created" | "configured" | "deleted";
        version: string;
        author: string;
        stamp: string;
    }

    interface HistoryEntry extends Change {
        state: "shown" | "sibling" | "replaced";
        gap: boolean;
        spec: object | null;
    }

    interface History {
        entries: HistoryEntry[];
        more: boolean;
    }

    interface FlowEnd {
        address: string;
        port: number;
        name: string | null;
        dns_names?: string[];
        /** Only in a flow that the console has made from a record. */
        labels?: PastEnd["labels"];
    }

    interface Rule {
        direction: string;
        allows: boolean;
        rejects?: boolean;
        policy: string | null;
        index: number | null;
    }

    interface Traffic {
        packets: number;
        bytes: number;
    }

    interface Flow {
        last_seen: string;
        hosts: string[];
        protocol: string;
        source: FlowEnd;
        destination: FlowEnd;
        translated_source?: FlowEnd;
        original_destination?: FlowEnd;
        state: string;
        reason?: string;
        step?: { chain: string; index: number; name: string; blocked_name: string | null };
        sent: Traffic | null;
        received: Traffic | null;
        rules: Rule[];
        /** Only in a flow that the console has made from a record. */
        evidence?: PastConnection["evidence"];
    }

    interface Flows extends Coverage {
        flows: Flow[];
        more: boolean;
    }

    interface PastEnd {
        address: string;
        name: string | null;
        labels: Record<string, string>;
        dns_name: string | null;
    }

    interface PastConnection {
        source: PastEnd;
        destination: PastEnd;
        protocol: string;
        port: number;
        evidence: "confirmed" | "midstream" | "unanswered";
        last_seen: string;
        rules: Rule[];
    }

    interface HistoryGap {
        hosts: string[];
        from: string;
        to: string;
        reason: "unreachable" | "not_recorded" | "overflow";
    }

    interface PastTraffic {
        connections: PastConnection[];
        total: number;
        gaps: HistoryGap[];
    }

    interface Proposal {
        yaml: string;
        records: number;
        review: PastTraffic;
        warnings: string[];
    }

    interface TraceStep {
        host: string | null;
        stage: string;
        object: string | null;
        message: string;
        rule: Rule | null;
        change: Change | null;
    }

    interface TracePath {
        steps: TraceStep[];
        reason: string | null;
        since: Change | null;
    }

    interface Trace extends Coverage {
        protocol: string;
        source: FlowEnd;
        destination: FlowEnd;
        allowed: boolean;
        paths: TracePath[];
        warnings: string[];
    }
}
