import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSProducer;
import jakarta.jms.Queue;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/** Sends two prices and two orders, the first of each twice, and prints the confirmations. */
public class OrderProducer {
    public static void main(String[] args) {
        var factory = new ActiveMQConnectionFactory(args[0], args[1], System.getenv("JMSCLIENT_PASSWORD"));

        try (factory; JMSContext context = factory.createContext()) {
            Queue prices = context.createQueue("SHOP.PRICES");
            JMSProducer ticker = context.createProducer().setDeliveryMode(DeliveryMode.NON_PERSISTENT);
            ticker.setProperty("TickNo", 1).send(prices, price("tea", 450));
            ticker.setProperty("TickNo", 1).send(prices, price("tea", 450));
            ticker.setProperty("TickNo", 2).send(prices, price("coffee", 520));

            Queue orders = context.createQueue("SHOP.ORDERS");
            Queue confirmations = context.createTemporaryQueue();
            JMSProducer shop = context.createProducer().setJMSReplyTo(confirmations);
            // On Artemis, the producers of one context share their delivery mode.
            shop.setDeliveryMode(DeliveryMode.PERSISTENT);
            shop.setProperty("OrderNo", "A-1").send(orders, order("tea"));
            shop.setProperty("OrderNo", "A-1").send(orders, order("tea"));
            shop.setProperty("OrderNo", "A-2").send(orders, order("coffee"));

            JMSConsumer consumer = context.createConsumer(confirmations);
            for (int i = 0; i < 2; i++) {
                String reply = consumer.receiveBody(String.class, 60_000);
                System.out.println(reply == null ? "no confirmation" : reply);
            }
        }
    }

    private static String price(String article, int cents) {
        return "<price article=\"" + article + "\" cents=\"" + cents + "\"/>";
    }

    private static String order(String article) {
        return "<order><article>" + article + "</article><quantity>2</quantity></order>";
    }
}
