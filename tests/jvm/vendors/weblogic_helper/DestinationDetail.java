package weblogic.jms.extensions;

public interface DestinationDetail {
    int DESTINATION_TYPE_PHYSICAL_QUEUE = 0, DESTINATION_TYPE_DD_QUEUE = 4, DESTINATION_TYPE_PARTITIONED_DT = 6;

    String getJNDIName();
    int getType();
    javax.jms.Destination getDestination();
}
