import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import jakarta.jms.ConnectionFactory;
import java.math.BigDecimal;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.LocalDate;
import java.util.Date;
import java.util.Map;
import java.util.Scanner;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.annotation.EnableJms;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.connection.CachingConnectionFactory;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.support.converter.MappingJackson2MessageConverter;
import org.springframework.jms.support.converter.MessageType;
import org.springframework.messaging.handler.annotation.SendTo;

/**
 * The Spring service that payment_service.py replaces.
 * Arguments: the broker's URL, user and password, a JDBC URL, and "classic" if the broker is ActiveMQ Classic instead of Artemis.
 */
@EnableJms
public class PaymentService {
    public interface Booking { int bookingNo(); BigDecimal netAmount(); LocalDate valueDate(); }
    public record Payment(int bookingNo, BigDecimal netAmount, LocalDate valueDate) implements Booking {}
    public record Refund(int bookingNo, BigDecimal netAmount, LocalDate valueDate) implements Booking {}
    public record Rate(int rateNo, Date validFrom) {}
    public record Receipt(int bookingNo) {}

    static final MappingJackson2MessageConverter JSON = new MappingJackson2MessageConverter();
    static ConnectionFactory broker;
    static String database;

    @JmsListener(destination = "payments")
    @SendTo("receipts")
    public Receipt book(Booking booking) throws SQLException {
        BigDecimal amount = booking instanceof Refund ? booking.netAmount().negate() : booking.netAmount();
        execute("INSERT INTO bookings VALUES (?, ?, ?, 'java')", booking.bookingNo(), "" + amount, "" + booking.valueDate());
        return new Receipt(booking.bookingNo());
    }

    @JmsListener(destination = "rates", subscription = "rates", containerFactory = "topics")
    @JmsListener(destination = "rates.returned")  // the way back from the worker on ActiveMQ Classic
    public void store(Rate rate) throws SQLException {
        execute("INSERT INTO rates VALUES (?, ?, 'java')", rate.rateNo(), rate.validFrom().getTime());
    }

    @Bean
    public DefaultJmsListenerContainerFactory jmsListenerContainerFactory() {
        var factory = new DefaultJmsListenerContainerFactory();
        factory.setConnectionFactory(broker);
        factory.setMessageConverter(JSON);
        factory.setSessionTransacted(true);
        return factory;
    }

    @Bean
    public DefaultJmsListenerContainerFactory topics() {
        var factory = jmsListenerContainerFactory();
        factory.setSubscriptionDurable(true);
        factory.setClientId("billing");
        return factory;
    }

    static void execute(String sql, Object... values) throws SQLException {
        try (var connection = DriverManager.getConnection(database); var statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) statement.setObject(i + 1, values[i]);
            statement.execute();
        }
    }

    /** Starts the listeners, and waits until the broker knows them, so that the subscription gets every later message. */
    static AnnotationConfigApplicationContext start() throws InterruptedException {
        var service = new AnnotationConfigApplicationContext(PaymentService.class);
        for (var container : service.getBean(JmsListenerEndpointRegistry.class).getListenerContainers()) {
            while (!((DefaultMessageListenerContainer) container).isRegisteredWithDestination()) Thread.sleep(10);
        }
        return service;
    }

    /** Reads commands: "start" and "stop" for the listeners, and "send" and "receipt" to act as the service's client. */
    public static void main(String[] args) throws InterruptedException {
        broker = args.length > 4 && args[4].equals("classic")
            ? new org.apache.activemq.ActiveMQConnectionFactory(args[1], args[2], args[0])
            : new org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory(args[0], args[1], args[2]);
        database = args[3];
        JSON.setObjectMapper(new ObjectMapper().registerModule(new JavaTimeModule()));
        JSON.setTargetType(MessageType.TEXT);
        JSON.setTypeIdPropertyName("_type");
        JSON.setTypeIdMappings(Map.of("payment", Payment.class, "refund", Refund.class, "rate", Rate.class, "receipt", Receipt.class));
        var client = new JmsTemplate(new CachingConnectionFactory(broker));
        client.setMessageConverter(JSON);
        client.setReceiveTimeout(30_000);
        var publisher = new JmsTemplate(client.getConnectionFactory());
        publisher.setMessageConverter(JSON);
        publisher.setPubSubDomain(true);

        var amount = new BigDecimal("12345678901234567.10");
        var day = LocalDate.of(2027, 3, 1);
        AnnotationConfigApplicationContext service = null;
        int number = 0;
        for (var commands = new Scanner(System.in); commands.hasNext();) {
            Object answer = "ok";
            switch (commands.next()) {
                case "start" -> service = start();
                case "stop" -> service.close();
                case "send" -> {
                    number++;
                    client.convertAndSend("payments", number % 2 == 1 ? new Payment(number, amount, day) : new Refund(number, amount, day));
                    publisher.convertAndSend("rates", new Rate(number, new Date(5_097_600_000L)));
                }
                case "receipt" -> answer = client.receiveAndConvert("receipts");
                default -> answer = "unknown command";
            }
            System.out.println("> " + answer);
        }
        System.exit(0);
    }
}
