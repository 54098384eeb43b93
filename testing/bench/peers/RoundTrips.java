import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Takes a failover URL and a queue. Sends to itself, and prints when each received message was created. */
public final class RoundTrips {
    private RoundTrips() {}

    public static void main(String[] arguments) throws JMSException, InterruptedException {
        String url = arguments[0];
        boolean isAmqp = url.contains("amqp://");
        ConnectionFactory factory = isAmqp ? new JmsConnectionFactory(url) : new ActiveMQConnectionFactory(url);
        try (Connection connection = factory.createConnection()) {
            Session receiving = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            Queue queue = receiving.createQueue(arguments[1]);
            receiving.createConsumer(queue).setMessageListener(message -> {
                try {
                    System.out.println(message.getJMSTimestamp());
                } catch (JMSException e) {
                    throw new IllegalStateException(e);
                }
            });
            connection.start();
            Session sending = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            MessageProducer producer = sending.createProducer(queue);
            while (!System.out.checkError()) {
                producer.send(sending.createTextMessage("text"));
                Thread.sleep(10);
            }
        }
    }
}
