package weblogic.jms.extensions;

import java.util.*;
import java.util.concurrent.*;
import org.apache.activemq.command.ActiveMQQueue;

/** Imitates the documented helper. A queue is distributed if a test has given it members, which are named Module!SERVER@NAME. */
public class JMSDestinationAvailabilityHelper {
    public static final List<Registration> registrations = new CopyOnWriteArrayList<>();
    private static final Map<String, Set<String>> servers = new ConcurrentHashMap<>();

    public record Registration(String name, DestinationAvailabilityListener listener) {
        public void unregister() { registrations.remove(this); }
    }

    public record Detail(String getJNDIName, int getType) implements DestinationDetail {
        public javax.jms.Destination getDestination() { return new ActiveMQQueue("Module!" + getJNDIName.replace("jms/", "")); }
    }

    public static JMSDestinationAvailabilityHelper getInstance() { return new JMSDestinationAvailabilityHelper(); }

    public Registration register(Hashtable<?, ?> environment, String name, DestinationAvailabilityListener listener) {
        List<DestinationDetail> details = servers.containsKey(name)
            ? servers.get(name).stream().map(server -> member(name, server)).toList()
            : List.of(new Detail(name, DestinationDetail.DESTINATION_TYPE_PHYSICAL_QUEUE));
        Registration registration = new Registration(name, listener);
        registrations.add(registration);
        CompletableFuture.runAsync(() -> listener.onDestinationsAvailable(name, details));
        return registration;
    }

    public static void startMember(String name, String server) {
        servers.computeIfAbsent(name, absent -> new ConcurrentSkipListSet<>()).add(server);
        for (Registration registration : registrations) if (registration.name.equals(name)) registration.listener.onDestinationsAvailable(name, List.of(member(name, server)));
    }

    public static void stopMember(String name, String server) {
        servers.get(name).remove(server);
        for (Registration registration : registrations) if (registration.name.equals(name)) registration.listener.onDestinationsUnavailable(name, List.of(member(name, server)));
    }

    private static DestinationDetail member(String name, String server) {
        int type = name.endsWith("Topic") ? DestinationDetail.DESTINATION_TYPE_PARTITIONED_DT : DestinationDetail.DESTINATION_TYPE_DD_QUEUE;
        return new Detail(server + "@" + name, type);
    }
}
