import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.FanoutExchange;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.api.ChannelAwareMessageListener;
import org.springframework.context.support.StaticApplicationContext;

/** A RabbitTemplate with confirms, and the container behind {@code @RabbitListener}. */
final class SpringAmqp implements Application {
    private static final long CONFIRM_TIMEOUT_SECONDS = 60;

    private final Instance instance;
    private final String queue;
    private final CachingConnectionFactory factory = new CachingConnectionFactory("127.0.0.1");
    private final RabbitTemplate template = new RabbitTemplate(factory);

    SpringAmqp(Instance instance) {
        this.instance = instance;
        queue = instance.list("sources").get(0);
        factory.setAddresses(instance.text("url"));
    }

    @Override
    public void produce() throws Exception {
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        String exchange = instance.flag("topic") ? queue : "";
        try {
            declare();
            while (instance.hasWork()) {
                int number = instance.beginSend();
                var confirm = new CorrelationData();
                template.convertAndSend(exchange, queue, instance.body(number), confirm);
                if (confirm.getFuture().get(CONFIRM_TIMEOUT_SECONDS, TimeUnit.SECONDS).isAck()) {
                    instance.record("confirmed", number);
                }
            }
        } finally {
            factory.destroy();
        }
    }

    @Override
    public void consume() {
        ChannelAwareMessageListener listener = this::onMessage;
        template.setChannelTransacted(true);

        var container = new SimpleMessageListenerContainer(factory);
        container.setQueueNames(queue);
        container.setConcurrentConsumers(instance.list("sources").size());
        container.setMessageListener(listener);
        container.setChannelTransacted(instance.is("mode", "transacted"));
        container.setRecoveryInterval(Instance.RETRY_MS);
        // Otherwise a connection that is cut during its login stops the container for good.
        container.setPossibleAuthenticationFailureFatal(false);
        container.setAcknowledgeMode(switch (instance.text("mode")) {
            case "none" -> AcknowledgeMode.NONE;
            case "individual" -> AcknowledgeMode.MANUAL;
            default -> AcknowledgeMode.AUTO;
        });

        try {
            declare();
            container.afterPropertiesSet();
            container.start();
            instance.ready();
            instance.awaitStop();
        } finally {
            container.destroy();
            factory.destroy();
        }
    }

    private void declare() {
        var admin = new RabbitAdmin(factory);
        var context = new StaticApplicationContext();
        context.getBeanFactory().registerSingleton("definitions", definitions());
        context.refresh();

        admin.setApplicationContext(context);
        admin.initialize();
        // From here on, the admin declares everything again on each new connection.
        if (instance.flag("redeclares")) {
            admin.afterPropertiesSet();
        }
    }

    private Declarables definitions() {
        var source = new Queue(queue);
        var output = new Queue(instance.text("output"));
        if (!instance.flag("topic")) {
            return new Declarables(source, output);
        }

        var exchange = new FanoutExchange(queue);
        return new Declarables(source, output, exchange, BindingBuilder.bind(source).to(exchange));
    }

    private void onMessage(Message message, Channel channel) throws IOException {
        String body = new String(message.getBody(), StandardCharsets.UTF_8);
        var properties = message.getMessageProperties();

        if (instance.is("mode", "individual")) {
            try {
                instance.process(body, properties.isRedelivered());
                channel.basicAck(properties.getDeliveryTag(), false);
            } catch (Instance.PlannedFailure failure) {
                channel.basicReject(properties.getDeliveryTag(), true);
            }
            return;
        }

        instance.process(body, properties.isRedelivered());
        if (instance.flag("moves")) {
            template.convertAndSend(instance.text("output"), body);
        }
    }
}
